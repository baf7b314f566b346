//! Converts names into valid group, resource and node names.

const NAME_MAX: usize = 63;

/// IFNAMSIZ from linux/if.h, without the terminating NUL.
const INTERFACE_NAME_MAX: usize = 15;

/// Returns the closest valid name.
pub(crate) fn sanitize(name: &str) -> String {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name: String = name.chars().map(|c| if fits(c) { c } else { '-' }).take(NAME_MAX).collect();
    if name.chars().any(|c| c.is_ascii_alphanumeric()) {
        return name;
    }
    format!("group{name}").chars().take(NAME_MAX).collect()
}

/// Returns a valid name that is not taken, adding a numeric suffix if necessary.
pub(crate) fn unique(name: &str, taken: impl Fn(&str) -> bool) -> String {
    let name = sanitize(name);
    if !taken(&name) {
        return name;
    }
    let short: String = name.chars().take(NAME_MAX - 5).collect();
    (2..).map(|n| format!("{short}-{n}")).find(|name| !taken(name)).unwrap_or(name)
}

/// Returns whether `name` is a valid interface name. Undefined macros and template placeholders are
/// not.
pub(crate) fn is_interface(name: &str) -> bool {
    let odd = |c: char| c.is_whitespace() || c.is_control() || "/:$<>{}".contains(c);
    (1..=INTERFACE_NAME_MAX).contains(&name.len()) && !name.contains(odd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sanitized_and_made_unique() {
        assert_eq!(sanitize("vip_10.0.0.1"), "vip_10.0.0.1");
        assert_eq!(sanitize("Büro 1"), "B-ro-1");
        assert_eq!(sanitize("内网"), "group--");
        assert_eq!(sanitize(&"x".repeat(99)).len(), NAME_MAX);
        assert_eq!(unique("web", |name| name == "web"), "web-2");
        assert_eq!(unique("web", |_| false), "web");
    }
}
