//! A headless Chromium, controlled over a pair of pipes with the [DevTools
//! protocol](https://chromedevtools.github.io/devtools-protocol/).

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use baton_lab::{lab_dir::LabDir, netns::NetNs, process::Proc};
use serde_json::{Value, json};

/// These flags turn off background network traffic. They also disable the sandbox, which Chromium
/// cannot use as root.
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

/// A browser with one page. Dropping it kills the browser.
pub struct Browser {
    requests: File,
    responses: BufReader<File>,
    session: Value,
    last_id: u64,
    _process: Proc,
}

impl Browser {
    /// Starts the browser in the namespace of a lab machine.
    pub fn start(lab_dir: &LabDir, ns: &NetNs) -> Result<Self> {
        let dir = tempfile::tempdir_in(lab_dir.path())?.keep();
        let [requests, responses] = ["asks", "answers"].map(|name| dir.join(name));
        let status = Command::new("mkfifo").args([&requests, &responses]).status().context("cannot run mkfifo")?;
        ensure!(status.success(), "mkfifo failed: {status}");
        let mut command = Command::new("sh");
        let pipes = format!("exec chromium \"$@\" 3<{} 4>{}", requests.display(), responses.display());
        command.args(["-c", &pipes, "sh"]).args(FLAGS);
        command.arg(format!("--user-data-dir={}", dir.join("profile").display()));
        let program = Proc::spawn(lab_dir, ns, "chromium", command)?;
        // Opening a FIFO blocks until its other end is open, so use the same order as the shell.
        let requests = File::options().write(true).open(requests)?;
        let responses = BufReader::new(File::open(responses)?);
        let mut browser = Self { requests, responses, session: Value::Null, last_id: 0, _process: program };
        let page = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let params = json!({ "targetId": page["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", params)?["sessionId"].clone();
        Ok(browser)
    }

    fn call(&mut self, method: &str, parameters: Value) -> Result<Value> {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": parameters });
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        write!(self.requests, "{message}\0")
            .context("the browser exited; check that it is installed (`apt-get install chromium`)")?;
        loop {
            let mut response = Vec::new();
            self.responses.read_until(0, &mut response)?;
            ensure!(
                response.pop() == Some(0),
                "the browser exited during {method}; check that `chromium` is installed"
            );
            let mut response: Value = serde_json::from_slice(&response)?;
            // Skip the events that arrive before the response.
            if response["id"] == self.last_id {
                ensure!(response["error"].is_null(), "{method} failed: {}", response["error"]);
                return Ok(response["result"].take());
            }
        }
    }

    /// Evaluates a JavaScript expression on the page, and awaits it if it is a promise.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let params = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut response = self.call("Runtime.evaluate", params)?;
        ensure!(response["exceptionDetails"].is_null(), "the page threw {}", response["exceptionDetails"]);
        Ok(response["result"]["value"].take())
    }

    /// Opens a URL and waits until the page has loaded and been painted.
    pub fn open(&mut self, url: &str) -> Result<()> {
        self.call("Page.navigate", json!({ "url": url }))?;
        let painted = "new Promise(done => { const look = () =>
            document.readyState === 'complete' && performance.getEntriesByName('first-contentful-paint').length ? done(1) : setTimeout(look, 5); look(); })";
        // An evaluation fails if the navigation replaces the page while it is running.
        while self.evaluate(painted).is_err() {}
        Ok(())
    }

    /// Saves the whole page as a PNG file, `width` pixels wide, in the light or dark color scheme.
    pub fn screenshot(&mut self, file: &Path, width: u32, dark: bool) -> Result<()> {
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", media)?;
        let size = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.call("Emulation.setDeviceMetricsOverride", size)?;
        let page = self.call("Page.getLayoutMetrics", json!({}))?["cssContentSize"].take();
        let clip = json!({ "x": 0, "y": 0, "width": width, "height": page["height"], "scale": 1 });
        let params = json!({ "format": "png", "captureBeyondViewport": true, "clip": clip });
        let screenshot = self.call("Page.captureScreenshot", params)?;
        let screenshot = BASE64_STANDARD.decode(screenshot["data"].as_str().context("the screenshot has no data")?)?;
        fs::write(file, screenshot).with_context(|| format!("cannot write {}", file.display()))
    }
}
