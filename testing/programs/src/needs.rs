//! The software that tests and tasks need besides Rust, with its versions.
//!
//! A test declares what it needs with [`needs`], and fails if anything is missing: it never
//! installs, and is never skipped. `cargo xtask setup` installs. Debian's packages go to the
//! system, rustup's components to the toolchain, and everything else to `target/tools/NAME`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{cargo, find, host, output, released, run, workspace};
use Source::{
    Conda, Crate, Debian, EtcdClient, LlvmTools, Npm, Python, Release, RustTarget, Unpacked,
};

/// A program, or a set of programs or libraries.
pub struct Need {
    /// The argument of `cargo xtask setup` that installs it.
    pub name: &'static str,
    source: Source,
}

/// Where a [`Need`] comes from, and what [`Need::path`] returns.
enum Source {
    /// Programs or files, each with its Debian package. The path is that of the first one.
    Debian(&'static [(&'static str, &'static str)]),
    /// Debian packages that are only unpacked, which takes a third of the time of an installation.
    /// The path is their root.
    Unpacked(&'static [&'static str]),
    /// Packages of conda-forge. The path is the directory of their programs.
    Conda(&'static [&'static str]),
    /// A virtual environment with the `requirements.txt` of a directory. The path is the directory
    /// of its programs. A package's source is unpacked beside that, in `source`.
    Python(&'static str, Option<&'static str>),
    /// The packages of a directory's `package-lock.json`. The path is `node_modules`.
    Npm(&'static str),
    /// A program from crates.io, as `NAME@VERSION`. The path is its directory.
    Crate(&'static str),
    /// A package with the built tests of the crate etcd-client. The path is its directory.
    EtcdClient,
    /// The programs of the newest release. The path is `quorate`, and `quoratectl` is beside it.
    Release,
    /// rustup's `llvm-profdata` and `llvm-cov`, which match the compiler's version of LLVM. The
    /// path is their directory.
    LlvmTools,
    /// rustup's standard library for another target. The path is its directory.
    RustTarget(&'static str),
}

/// Defines a constant for each need, and [`ALL`].
macro_rules! catalogue {
    ($($constant:ident $name:literal: $source:expr,)*) => {
        $(#[doc = concat!("`cargo xtask setup ", $name, "`")]
        pub const $constant: Need = Need { name: $name, source: $source };)*
        /// Everything that can be installed.
        pub const ALL: &[Need] = &[$($constant),*];
    };
}

catalogue! {
    AETCD "aetcd": Python("testdata/clients/aetcd", Some("aetcd==1.0.0")),
    APSCHEDULER "apscheduler": Python("testdata/systems/apscheduler", None),
    ARM64 "arm64": Debian(&[
        ("qemu-aarch64", "qemu-user"),
        ("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"),
        ("/usr/aarch64-linux-gnu/include/stdio.h", "libc6-dev-arm64-cross"),
    ]),
    BOOK "book": Conda(&["mdbook=0.5.2", "lychee=0.23.0"]),
    CARGO_CYCLONEDX "cargo-cyclonedx": Crate("cargo-cyclonedx@0.5.10"),
    CHROMIUM "chromium": Debian(&[("chromium", "chromium")]),
    COMPOSE "compose": Conda(&["docker-compose=5.1.4"]),
    CONTAINERD "containerd": Unpacked(&["containerd", "containernetworking-plugins", "runc"]),
    CONTAINERS "containers": Debian(&[
        ("systemd-nspawn", "systemd-container"),
        ("mmdebstrap", "mmdebstrap"),
        ("ssh-keygen", "openssh-client"),
        ("runc", "runc"),
    ]),
    COREDNS "coredns": Conda(&["coredns=1.8.4"]),
    CURL "curl": Debian(&[("curl", "curl"), ("jq", "jq")]),
    DISCOVERY "discovery": Debian(&[("discovery.etcd.io", "etcd-discovery")]),
    DOCKER "docker": Unpacked(&["docker.io"]),
    ETCD "etcd": Debian(&[("etcd", "etcd-server"), ("etcdctl", "etcd-client")]),
    ETCD3 "etcd3": Python("testdata/clients/etcd3", Some("etcd3==0.12.0")),
    ETCD3GW "etcd3gw": Python("testdata/clients/etcd3gw", None),
    ETCD_CLIENT "etcd-client": EtcdClient,
    FAILOVER "failover": Python("testdata/clients/failover", None),
    GO "go": Unpacked(GO_PACKAGES),
    HELM "helm": Conda(&["kubernetes-helm=4.2.0"]),
    IBVERBS "ibverbs": Debian(&[("/usr/share/doc/libibverbs1/copyright", "libibverbs1")]),
    IMAGE_TOOLS "image-tools": Debian(&[
        ("mmdebstrap", "mmdebstrap"),
        ("podman", "podman"),
        ("jq", "jq"),
    ]),
    IP "ip": Debian(&[("ip", "iproute2")]),
    JS_CHECKS "js-checks": Npm("testdata/lint"),
    // Later versions refuse version 1 of control groups, and Debian 12's containerd.
    KUBELET "kubelet": Conda(&["kubernetes-node=1.34.3"]),
    KUBERNETES "kubernetes": Conda(&["kubernetes-server=1.34.3", "kubernetes-client=1.34.3"]),
    LINTERS "linters": Conda(&["cargo-deny=0.19.0", "actionlint=1.7.12", "shellcheck=0.11.0"]),
    LLVM_TOOLS "llvm-tools": LlvmTools,
    LSOF "lsof": Debian(&[("lsof", "lsof"), ("ps", "procps")]),
    MILVUS "milvus": Python("testdata/systems/milvus", None),
    MINIO "minio": Conda(&["minio-server=2025.01.20.14.49.07"]),
    MKFS "mkfs": Debian(&[("mkfs.xfs", "xfsprogs"), ("mkfs.btrfs", "btrfs-progs")]),
    MOONCAKE "mooncake": Python("testdata/systems/mooncake", None),
    NETFILTER "netfilter": Debian(&[("nft", "nftables"), ("iptables", "iptables")]),
    NODE "node": Npm("testdata/clients/node"),
    OPENSSL "openssl": Debian(&[("openssl", "openssl")]),
    PACKERS "packers": Debian(&[
        ("rpmbuild", "rpm"),
        ("mmdebstrap", "mmdebstrap"),
        ("podman", "podman"),
        ("jq", "jq"),
    ]),
    PGREP "pgrep": Debian(&[("pgrep", "procps")]),
    PLAYWRIGHT "playwright": Python("testdata/clients/console", None),
    POSTGRES "postgres": Debian(&[
        ("/usr/lib/postgresql/15/bin/postgres", "postgresql-15"),
        ("strace", "strace"),
    ]),
    PROMETHEUS "prometheus": Debian(&[("prometheus", "prometheus")]),
    PYTEST "pytest": Python("testdata/clients/pytest", None),
    PYTHON_ETCD "python-etcd": Python("testdata/clients/python-etcd", Some("python-etcd==0.4.5")),
    PYTORCH "pytorch": Conda(&["pytorch=2.13.0=cpu_generic*", "python=3.11"]),
    RELEASE "release": Release,
    RUFF "ruff": Python("testdata/lint", None),
    RUST_ARM64 "rust-arm64": RustTarget("aarch64-unknown-linux-gnu"),
    RUST_MAC "rust-mac": RustTarget("aarch64-apple-darwin"),
    SCRIPT "script": Debian(&[("script", "bsdutils")]),
    SEAWEEDFS "seaweedfs": Conda(&["seaweedfs=4.18"]),
    SSECLIENT "sseclient": Python("testdata/clients/events", None),
    STRACE "strace": Debian(&[("strace", "strace")]),
    SYSTEMD "systemd": Debian(&[("systemd-analyze", "systemd")]),
    SYSTEMS "systems": Python("testdata/systems", None),
    TRAEFIK "traefik": Conda(&["traefik=3.7.1"]),
    VAULT "vault": Conda(&["vault=2.0.1"]),
    ZIG "zig": Python("packaging", None),
}

/// The Go compiler, and etcd's client with its dependencies.
const GO_PACKAGES: &[&str] = &[
    "golang-1.19-go",
    "golang-1.19-src",
    "golang-etcd-server-dev",
    "golang-github-coreos-go-semver-dev",
    "golang-github-coreos-go-systemd-dev",
    "golang-github-coreos-pkg-dev",
    "golang-github-gogo-protobuf-dev",
    "golang-github-golang-protobuf-1-3-dev",
    "golang-github-google-uuid-dev",
    "golang-go.uber-atomic-dev",
    "golang-go.uber-multierr-dev",
    "golang-go.uber-zap-dev",
    "golang-golang-x-net-dev",
    "golang-golang-x-sys-dev",
    "golang-golang-x-text-dev",
    "golang-google-genproto-dev",
    "golang-google-grpc-dev",
];
const ETCD_CLIENT_PACKAGE: &str = "testdata/clients/etcd-client";
/// The release of etcd in Debian 12, whose output the tests have recorded.
const ETCD_VERSION: &str = "3.4.23";
/// Written last into the directory of a need: what it was installed from.
const RECEIPT: &str = "installed.txt";

/// Declares what a test needs, and returns the path of each.
///
/// # Panics
/// If anything is missing, with the command that installs it.
#[track_caller]
pub fn needs<const N: usize>(needs: [Need; N]) -> [PathBuf; N] {
    let missing = needs.iter().filter(|need| need.path().is_none());
    let missing = missing.map(|need| need.name).collect::<Vec<_>>().join(" ");
    assert!(
        missing.is_empty(),
        "this test needs software that is not installed: run `cargo xtask setup {missing}`"
    );
    needs.map(|need| need.path().expect("it was just found"))
}

impl Need {
    /// Returns its path if it is installed in the right version.
    pub fn path(&self) -> Option<PathBuf> {
        let below = match self.source {
            Debian(files) => {
                let paths: Option<Vec<_>> = files.iter().map(|(file, _)| find(file)).collect();
                let is_right = self.name != ETCD.name || is_recorded_etcd();
                return paths?.into_iter().next().filter(|_| is_right);
            }
            LlvmTools => {
                let dir = toolchain_dir(&host().ok()?)?.join("bin");
                return dir.join("llvm-profdata").exists().then_some(dir);
            }
            RustTarget(target) => return toolchain_dir(target),
            Conda(_) | Python(..) | Crate(_) => "bin",
            Npm(_) => "node_modules",
            Release => match std::env::var_os(released::PROGRAMS_VARIABLE) {
                Some(dir) => return Some(workspace::root().join(dir).join("quorate")),
                None => "quorate",
            },
            Unpacked(_) | EtcdClient => "",
        };
        let receipt = fs::read_to_string(self.dir().join(RECEIPT)).ok()?;
        (receipt == self.receipt().ok()?).then(|| self.dir().join(below))
    }

    /// Installs it unless it is there, and returns its path.
    ///
    /// # Errors
    /// If a download or a build fails, or if Debian's packages are missing and this is not root.
    pub fn install(&self) -> Result<PathBuf> {
        if let Some(path) = self.path() {
            return Ok(path);
        }
        println!("installing {}", self.name);
        let installed = self.install_from_source();
        installed.with_context(|| format!("cannot install {}", self.name))?;
        let path = self.path();
        path.with_context(|| format!("{} is not as in Debian 12, which the tests need", self.name))
    }

    fn dir(&self) -> PathBuf {
        workspace::target().join("tools").join(self.name)
    }

    /// Returns a text that changes whenever the need must be installed again.
    fn receipt(&self) -> Result<String> {
        let read = |dir, file| fs::read_to_string(workspace::root().join(dir).join(file));
        Ok(match self.source {
            Debian(_) | LlvmTools | RustTarget(_) => String::new(),
            Unpacked(packages) | Conda(packages) => packages.join("\n"),
            Python(dir, source) => read(dir, "requirements.txt")? + source.unwrap_or_default(),
            Npm(dir) => read(dir, "package-lock.json")?,
            Crate(name) => name.to_owned(),
            EtcdClient => read(ETCD_CLIENT_PACKAGE, "Cargo.lock")?,
            Release => format!("quorate and quoratectl of {}", released::newest().commit),
        })
    }

    fn install_from_source(&self) -> Result<()> {
        let dir = &self.dir();
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        // micromamba refuses a directory that exists.
        if !matches!(self.source, Conda(_) | Debian(_) | LlvmTools | RustTarget(_)) {
            fs::create_dir_all(dir)?;
        }
        match self.source {
            Debian(files) => return install_debian(files),
            LlvmTools => return rustup_add("component", "llvm-tools"),
            RustTarget(target) => return rustup_add("target", target),
            Unpacked(packages) => unpack_debian(dir, packages),
            Conda(packages) => install_conda(dir, packages),
            Python(requirements, source) => install_python(dir, requirements, source),
            Npm(package) => install_npm(dir, package),
            Crate(name) => run(cargo(&["install", name, "--root"]).arg(dir)),
            EtcdClient => build_etcd_client(dir),
            Release => released::build(dir),
        }?;
        Ok(fs::write(dir.join(RECEIPT), self.receipt()?)?)
    }
}

/// Returns the directory of the toolchain's files for a target, if that is installed.
fn toolchain_dir(target: &str) -> Option<PathBuf> {
    let sysroot = output(Command::new("rustc").arg("--print=sysroot")).ok()?;
    let dir = Path::new(sysroot.trim()).join("lib/rustlib").join(target);
    dir.exists().then_some(dir)
}

fn rustup_add(kind: &str, name: &str) -> Result<()> {
    run(Command::new("rustup").args([kind, "add", name]).current_dir(workspace::root()))
}

fn is_recorded_etcd() -> bool {
    let reports = |program, argument| {
        let version = output(Command::new(program).arg(argument).env("ETCDCTL_API", "3"));
        version.is_ok_and(|text| text.contains(ETCD_VERSION))
    };
    reports("etcd", "--version") && reports("etcdctl", "version")
}

/// Installs the packages of the files that are missing.
fn install_debian(files: &[(&str, &str)]) -> Result<()> {
    let missing = files.iter().filter(|(file, _)| find(file).is_none());
    let packages: Vec<_> = missing.map(|(_, package)| *package).collect();
    if packages.is_empty() {
        return Ok(());
    }
    let install = ["install", "--yes", "--no-install-recommends"];
    let installed = apt_get(workspace::root(), &[&install[..], &packages].concat());
    installed.with_context(|| format!("as root, run `apt-get install {}`", packages.join(" ")))
}

/// Runs apt-get. If that fails, updates the lists of packages, and tries again.
fn apt_get(dir: &Path, args: &[&str]) -> Result<()> {
    let apt_get = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        // Otherwise apt would start services, such as etcd on port 2379.
        command.envs([("DEBIAN_FRONTEND", "noninteractive"), ("RUNLEVEL", "1")]);
        output(command.args(args).current_dir(dir)).map(drop)
    };
    apt_get(args).or_else(|_| apt_get(&["update"]).and_then(|()| apt_get(args)))
}

fn unpack_debian(dir: &Path, packages: &[&str]) -> Result<()> {
    apt_get(dir, &[&["download"], packages].concat())?;
    for package in workspace::files(dir, "deb")? {
        run(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(dir))?;
        fs::remove_file(package)?;
    }
    Ok(())
}

fn install_conda(dir: &Path, packages: &[&str]) -> Result<()> {
    let micromamba = find("micromamba").context("install micromamba first")?;
    let mut install = Command::new(micromamba);
    install.args(["create", "--yes", "--quiet", "--channel=conda-forge"]);
    run(install.arg("--prefix").arg(dir).args(packages))
}

fn install_python(dir: &Path, requirements: &str, source: Option<&str>) -> Result<()> {
    let create = || output(Command::new("python3").args(["-m", "venv", "--clear"]).arg(dir));
    if create().is_err() {
        // Debian's Python cannot create virtual environments without this package.
        apt_get(dir, &["install", "--yes", "python3-venv"])?;
        create()?;
    }
    let pip = |verb| {
        let mut command = Command::new(dir.join("bin/python"));
        command.args(["-m", "pip", verb, "--quiet", "--no-deps"]);
        command.arg("--disable-pip-version-check").current_dir(dir);
        command
    };
    let requirements = workspace::root().join(requirements);
    run(pip("install").arg("-r").arg(requirements.join("requirements.txt")))?;
    let Some(package) = source else {
        return Ok(());
    };
    run(pip("download").args(["--no-build-isolation", "--no-binary=:all:", package]))?;
    let unpack = "mkdir source && tar -xzf *.tar.gz --strip-components=1 -C source";
    run(Command::new("sh").args(["-c", unpack]).current_dir(dir))
}

/// Copies the files of a directory of the repository.
fn copy_files(from: &str, to: &Path) -> Result<()> {
    let from = workspace::root().join(from).join(".");
    run(Command::new("cp").arg("-R").arg(from).arg(to))
}

fn install_npm(dir: &Path, package: &str) -> Result<()> {
    find("npm").context("install Node.js first")?;
    copy_files(package, dir)?;
    let mut install = Command::new("npm");
    install.args(["ci", "--engine-strict", "--no-audit", "--no-fund", "--ignore-scripts"]);
    run(install.current_dir(dir))
}

/// Copies the tests from the crate's source into a package of ours, and builds them.
fn build_etcd_client(dir: &Path) -> Result<()> {
    install_debian(&[
        ("protoc", "protobuf-compiler"),
        ("/usr/include/google/protobuf/descriptor.proto", "libprotobuf-dev"),
    ])?;
    copy_files(ETCD_CLIENT_PACKAGE, dir)?;
    let metadata = output(cargo(&["metadata", "--format-version=1", "--locked"]).current_dir(dir))?;
    // Of all texts in the output, only the crate's manifest has such a path.
    let mut texts = metadata.split('"').map(Path::new);
    let is_of_crate = |manifest: &&Path| {
        let name = manifest.parent().and_then(Path::file_name).unwrap_or_default();
        manifest.ends_with("Cargo.toml") && name.to_string_lossy().starts_with("etcd-client-0")
    };
    let manifest = texts.find(is_of_crate).context("no crate etcd-client")?;
    ensure!(manifest.is_file(), "{} is missing", manifest.display());
    fs::create_dir(dir.join("tests"))?;
    for file in ["tests/client.rs", "tests/namespace.rs", "tests/testing.rs"] {
        fs::copy(manifest.with_file_name(file), dir.join(file))?;
    }
    let build = ["test", "--locked", "--tests", "--no-run", "--target-dir=target"];
    run(cargo(&build).current_dir(dir))
}
