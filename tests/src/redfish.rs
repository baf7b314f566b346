//! A simulated BMC that serves the power resources of the published Redfish mockups (DSP0266) over
//! HTTPS.

use std::{
    fs,
    net::{IpAddr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use crate::{
    ipmi::{PASSWORD, USER},
    lab_dir::LabDir,
    process::Proc,
    topology::Machine,
    wait,
};

const PORT: u16 = 8_443;
const TIMEOUT: Duration = Duration::from_secs(20);

/// The server script. It needs only the Python that the fence agents need, and keeps the power
/// state in a file.
const SERVER: &str = r##"
import base64, http.server, json, ssl, sys
state_dir, address, port, user, password = sys.argv[1:]
KEY = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
SYSTEM = "/redfish/v1/Systems/437XR1138R2"
def power(): return open(state_dir + "/power").read().strip()
class Controller(http.server.BaseHTTPRequestHandler):
    def answer(self, code, body=None):
        text = json.dumps(body or {}).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)
    def refused(self):
        if self.headers.get("Authorization") == KEY: return False
        self.answer(401, {"error": {"code": "Base.1.8.NoValidSession"}})
        return True
    def do_GET(self):
        if self.refused(): return
        path = self.path.rstrip("/")
        if path == "/redfish/v1": self.answer(200, {"Systems": {"@odata.id": "/redfish/v1/Systems"}})
        elif path == "/redfish/v1/Systems": self.answer(200, {"Members": [{"@odata.id": SYSTEM}]})
        elif path == SYSTEM:
            reset = {"target": SYSTEM + "/Actions/ComputerSystem.Reset"}
            self.answer(200, {"PowerState": power(), "Actions": {"#ComputerSystem.Reset": reset}})
        else: self.answer(404)
    def do_POST(self):
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.refused(): return
        if self.path != SYSTEM + "/Actions/ComputerSystem.Reset": return self.answer(404)
        open(state_dir + "/power", "w").write("Off" if order["ResetType"] == "ForceOff" else "On")
        self.answer(204)
server = http.server.ThreadingHTTPServer((address, int(port)), Controller)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(state_dir + "/cert.pem", state_dir + "/key.pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"##;

/// A simulated BMC that runs until it is dropped.
#[derive(Debug)]
pub struct Controller {
    dir: PathBuf,
    address: SocketAddr,
    _process: Proc,
}

impl Controller {
    /// Starts a BMC on the client network address of `host`. Its machine is initially powered on.
    pub fn start(lab_dir: &LabDir, host: &Machine) -> Result<Self> {
        let (address, _) = host.client_addresses.context("the BMC's host is not on the client network")?;
        let address = SocketAddr::new(IpAddr::from(address), PORT);
        let dir = lab_dir.path().join("redfish");
        fs::create_dir(&dir)?;
        fs::write(dir.join("power"), "On")?;
        let output = Command::new("openssl")
            .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=bmc", "-keyout"])
            .arg(dir.join("key.pem"))
            .arg("-out")
            .arg(dir.join("cert.pem"))
            .output()
            .context("cannot run openssl")?;
        ensure!(output.status.success(), "cannot create a certificate: {}", String::from_utf8_lossy(&output.stderr));
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", SERVER]).arg(&dir).args([address.ip().to_string(), PORT.to_string()]);
        command.args([USER, PASSWORD]);
        let process = Proc::spawn(lab_dir, &host.ns, "redfish", command)?;
        wait::until(TIMEOUT, "the controller to listen", || {
            host.ns.run(move || Ok(TcpStream::connect(address).is_ok()))?
        })?;
        Ok(Self { dir, address, _process: process })
    }

    /// Returns the `[[fence_device]]` settings for this BMC. `password` is the path of a file.
    pub fn fence_device_config(&self, password: &Path) -> String {
        format!(
            "agent = \"fence_redfish\"\nparameters = {{ ip = \"{}\", ipport = {PORT}, username = \"{USER}\", ssl_insecure = true, \
             power_wait = 0 }}\nsecrets = {{ password = \"{}\" }}\n",
            self.address.ip(),
            password.display()
        )
    }

    pub fn has_power(&self) -> Result<bool> {
        Ok(fs::read_to_string(self.dir.join("power"))? == "On")
    }
}
