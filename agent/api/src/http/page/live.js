// Keeps an open page up to date. Each message contains the id of a part and its new HTML.
// Expanded <details> elements stay expanded.
"use strict";
let lastMessageAt = Date.now();
const replacePart = (id, html) => {
  const part = document.getElementById(id);
  if (!part) return;
  const open = new Map([...part.querySelectorAll("details[id]")].map((d) => [d.id, d.open]));
  const inside = part.contains(document.activeElement) && document.activeElement.closest("details[id]");
  part.innerHTML = html;
  for (const d of part.querySelectorAll("details[id]")) if (open.has(d.id)) d.open = open.get(d.id);
  if (inside) document.getElementById(inside.id)?.querySelector("summary")?.focus({ preventScroll: true });
};
let revision = document.documentElement.dataset.edition;
let events;
const subscribe = () => {
  lastMessageAt = Date.now();
  events = new EventSource("live?since=" + revision);
  events.onmessage = ({ data, lastEventId }) => {
    lastMessageAt = Date.now();
    document.body.classList.remove("stale");
    revision = lastEventId || revision;
    const end = data.indexOf(" ");
    if (end > 0) replacePart(data.slice(0, end), data.slice(end + 1));
  };
};
// A hidden page disconnects, because a browser allows only a few connections per origin.
const updateSubscription = () => {
  events?.close();
  if (!document.hidden) subscribe();
};
document.addEventListener("visibilitychange", updateSubscription);
updateSubscription();
// The agent closes each connection after a while. The browser reconnects automatically, unless
// the connection was refused.
setInterval(() => {
  if (document.hidden) return;
  const idleMs = Date.now() - lastMessageAt;
  if (idleMs > 6000) document.body.classList.add("stale");
  if (idleMs > 10000 && events.readyState === EventSource.CLOSED) fetch("status").then(() => location.reload(), () => {});
}, 2000);
