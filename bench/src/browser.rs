//! A headless Chromium, driven over a pair of pipes by the [DevTools protocol](https://chromedevtools.github.io/devtools-protocol/).

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use baton_lab::{home::Home, netns::NetNs, process::Proc};
use serde_json::{Value, json};

/// No page here has a reason to ask others. Root may not use the sandbox, and the lab runs as root.
const FLAGS: [&str; 10] = [
    "--headless",
    "--remote-debugging-pipe",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
];

/// A browser with one page; it ends when dropped.
pub struct Browser {
    asks: File,
    answers: BufReader<File>,
    session: Value,
    number: u64,
    _program: Proc,
}

impl Browser {
    /// Starts it on a machine of the lab.
    pub fn start(home: &Home, ns: &NetNs) -> Result<Self> {
        let folder = tempfile::tempdir_in(home.path())?.keep();
        let [asks, answers] = ["asks", "answers"].map(|name| folder.join(name));
        let made = Command::new("mkfifo").args([&asks, &answers]).status().context("cannot run mkfifo")?;
        ensure!(made.success(), "mkfifo failed: {made}");
        let mut command = Command::new("sh");
        let pipes = format!("exec chromium \"$@\" 3<{} 4>{}", asks.display(), answers.display());
        command.args(["-c", &pipes, "sh"]).args(FLAGS);
        command.arg(format!("--user-data-dir={}", folder.join("profile").display()));
        let program = Proc::spawn(home, ns, "chromium", command)?;
        // Each waits until the other end is open, in the same order.
        let asks = File::options().write(true).open(asks)?;
        let answers = BufReader::new(File::open(answers)?);
        let mut browser = Self { asks, answers, session: Value::Null, number: 0, _program: program };
        let page = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let wanted = json!({ "targetId": page["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", wanted)?["sessionId"].clone();
        Ok(browser)
    }

    fn call(&mut self, method: &str, parameters: Value) -> Result<Value> {
        self.number += 1;
        let mut message = json!({ "id": self.number, "method": method, "params": parameters });
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        write!(self.asks, "{message}\0")
            .context("the browser exited; check that it is installed (`apt-get install chromium`)")?;
        loop {
            let mut answer = Vec::new();
            self.answers.read_until(0, &mut answer)?;
            ensure!(answer.pop() == Some(0), "the browser exited during {method}; check that `chromium` is installed");
            let mut answer: Value = serde_json::from_slice(&answer)?;
            // Events come in between.
            if answer["id"] == self.number {
                ensure!(answer["error"].is_null(), "{method} failed: {}", answer["error"]);
                return Ok(answer["result"].take());
            }
        }
    }

    /// The value of an expression on the page; a promise is waited for.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let wanted = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", wanted)?;
        ensure!(answer["exceptionDetails"].is_null(), "the page threw {}", answer["exceptionDetails"]);
        Ok(answer["result"]["value"].take())
    }

    /// Opens an address, and waits until all of it is there and painted.
    pub fn open(&mut self, address: &str) -> Result<()> {
        self.call("Page.navigate", json!({ "url": address }))?;
        let painted = "new Promise(done => { const look = () =>
            document.readyState === 'complete' && performance.getEntriesByName('first-contentful-paint').length ? done(1) : setTimeout(look, 5); look(); })";
        // What is asked while the old page gives way to the new one is lost with it.
        while self.evaluate(painted).is_err() {}
        Ok(())
    }

    /// Writes the whole page as PNG, as wide as this, by day or by night.
    pub fn picture(&mut self, file: &Path, width: u32, dark: bool) -> Result<()> {
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", media)?;
        let size = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.call("Emulation.setDeviceMetricsOverride", size)?;
        let page = self.call("Page.getLayoutMetrics", json!({}))?["cssContentSize"].take();
        let clip = json!({ "x": 0, "y": 0, "width": width, "height": page["height"], "scale": 1 });
        let wanted = json!({ "format": "png", "captureBeyondViewport": true, "clip": clip });
        let picture = self.call("Page.captureScreenshot", wanted)?;
        let picture = BASE64_STANDARD.decode(picture["data"].as_str().context("the screenshot has no data")?)?;
        fs::write(file, picture).with_context(|| format!("cannot write {}", file.display()))
    }
}
