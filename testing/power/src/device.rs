//! A block device with a volatile write cache, and a real file system on it.
//!
//! The image is a FUSE file behind a loop device, whose driver turns each flush into an fsync. So
//! this process sees all writes and flushes. A power cut keeps what was flushed, and any part of
//! the rest: later blocks without earlier ones, and some of them torn between two sectors.
//!
//! It honours flushes and never damages a neighbouring sector. The simulator's disk is less kind.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use fuser::{
    BackgroundSession, Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyWrite, Request, WriteFlags,
};
use quorate_programs::output;

const BLOCK_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
const XFS_DIRECTORY_MAGIC: &[u8] = b"XD";
/// XFS needs 300 MiB.
const DEVICE_BYTES: u64 = 512 << 20;
/// The inode of the only file.
const IMAGE: INodeNo = INodeNo(2);

type Block = Arc<[u8]>;
/// The blocks that were ever written, by their numbers.
pub(crate) type Blocks = HashMap<u64, Block>;

/// The power supply of several devices.
#[derive(Clone, Default)]
pub(crate) struct Power(Arc<Mutex<Supply>>);

#[derive(Default)]
struct Supply {
    /// The flushes up to the power cut, if one is planned. At 0, the power is off.
    flushes_left: Option<u64>,
    /// The flushes that wait since then.
    pending: Vec<ReplyEmpty>,
    /// The processes are dead, so flushes may pretend to complete, and the file systems unmount.
    is_draining: bool,
}

impl Power {
    fn supply(&self) -> MutexGuard<'_, Supply> {
        self.0.lock().expect("no thread panics")
    }

    /// Fails during the flush with this number, counted from 1 over all devices; with 0, at once.
    pub(crate) fn fail_at(&self, flushes: u64) {
        self.supply().flushes_left = Some(flushes);
    }

    pub(crate) fn is_off(&self) -> bool {
        self.supply().flushes_left == Some(0)
    }

    /// Answers all flushes. Without power, they have no effect.
    pub(crate) fn drain(&self) {
        let mut supply = self.supply();
        supply.is_draining = true;
        supply.pending.drain(..).for_each(ReplyEmpty::ok);
    }

    pub(crate) fn restore(&self) {
        *self.supply() = Supply::default();
    }
}

#[derive(Default)]
struct Image {
    durable: Blocks,
    /// The writes since the last flush, up to the power cut.
    cache: Vec<(u64, Block)>,
    /// What reads return.
    current: Blocks,
    flush_time: Duration,
    /// The number of boots so far, and the handle of the file. A mount namespace that any process
    /// creates keeps the file system of an earlier boot alive, which must not write any more.
    boot: u64,
}

#[derive(Clone)]
struct ImageFile {
    image: Arc<Mutex<Image>>,
    power: Power,
}

/// A device with a file system.
pub(crate) struct Device {
    file: ImageFile,
    kind: &'static str,
    dir: PathBuf,
    /// The loop device, while the file system is mounted.
    attached: Option<String>,
    _session: BackgroundSession,
}

impl Device {
    /// Creates a file system of this kind, and mounts it at `dir/disk`.
    pub(crate) fn new(dir: &Path, kind: &'static str, power: &Power) -> Result<Self> {
        let file = ImageFile { image: Arc::default(), power: power.clone() };
        for name in ["fuse", "disk"] {
            std::fs::create_dir(dir.join(name))?;
        }
        let session = fuser::spawn_mount(file.clone(), dir.join("fuse"), &Config::default())?;
        let mut device =
            Self { file, kind, dir: dir.to_owned(), attached: None, _session: session };
        let options = match kind {
            "ext4" => ["-F", "-Tdefault", "-Enodiscard,assume_storage_prezeroed=1"].as_slice(),
            _ => &["-f", "-K"],
        };
        let path = device.attach()?;
        output(Command::new(format!("mkfs.{kind}")).arg("-q").args(options).arg(&path))?;
        device.mount(&path)?;
        Ok(device)
    }

    pub(crate) fn set_flush_time(&self, time: Duration) {
        self.file.image().flush_time = time;
    }

    /// Unmounts the file system, and returns what the device holds after the power cut. Each
    /// unflushed block survives with the probability `share`.
    pub(crate) fn remains(&mut self, share: f64, rng: &mut fastrand::Rng) -> Result<Blocks> {
        self.set_flush_time(Duration::ZERO);
        self.detach()?;
        let image = self.file.image();
        let mut blocks = image.durable.clone();
        for (number, block) in &image.cache {
            let (survives, is_torn) = (rng.f64() < share, share < 1.0 && rng.u8(..4) == 0);
            let mut content = block.to_vec();
            // The device announces sectors of a whole block, and XFS relies on that for its own
            // directories: otherwise it may refuse to mount.
            if is_torn && !block.starts_with(XFS_DIRECTORY_MAGIC) {
                let start = SECTOR_BYTES * rng.usize(1..BLOCK_BYTES / SECTOR_BYTES);
                let old = blocks.get(number).map_or(&[0; BLOCK_BYTES][..], |old| old);
                content[start..].copy_from_slice(&old[start..]);
            }
            blocks.extend(survives.then(|| (*number, content.into())));
        }
        Ok(blocks)
    }

    /// Mounts these blocks. The file system replays its journal.
    pub(crate) fn boot(&mut self, blocks: &Blocks) -> Result<()> {
        self.detach()?;
        let (durable, current) = (blocks.clone(), blocks.clone());
        let boot = self.file.image().boot + 1;
        *self.file.image() = Image { durable, current, boot, ..Image::default() };
        let path = self.attach()?;
        self.mount(&path)
    }

    fn attach(&mut self) -> Result<String> {
        let flags = ["--find", "--show", "--sector-size=4096"];
        let path = output(Command::new("losetup").args(flags).arg(self.dir.join("fuse/image")))?;
        Ok(self.attached.insert(path.trim().to_owned()).clone())
    }

    fn mount(&self, path: &str) -> Result<()> {
        // XFS refuses a UUID that is in use, as it is while a namespace keeps an earlier boot.
        let options = if self.kind == "xfs" { "-onodiscard,nouuid" } else { "-onodiscard" };
        let flags = ["-t", self.kind, options, path];
        output(Command::new("mount").args(flags).arg(self.dir.join("disk"))).map(drop)
    }

    /// Also detaches the loop device, which has a cache of its own.
    fn detach(&mut self) -> Result<()> {
        let Some(path) = self.attached.take() else {
            return Ok(());
        };
        let unmounted = output(Command::new("umount").arg(self.dir.join("disk")));
        output(Command::new("losetup").args(["--detach", &path])).and(unmounted).map(drop)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.file.power.drain();
        let detached = self.detach();
        // The session cannot unmount the image while the loop device of any boot has it open.
        let unmounted = output(Command::new("umount").arg("--lazy").arg(self.dir.join("fuse")));
        if let Err(error) = detached.and(unmounted) {
            eprintln!("{error:#}");
        }
    }
}

impl ImageFile {
    fn image(&self) -> MutexGuard<'_, Image> {
        self.image.lock().expect("no thread panics")
    }
}

fn attributes(ino: INodeNo) -> FileAttr {
    let (atime, mtime, ctime, crtime) = (UNIX_EPOCH, UNIX_EPOCH, UNIX_EPOCH, UNIX_EPOCH);
    let (kind, size) = match ino {
        IMAGE => (FileType::RegularFile, DEVICE_BYTES),
        _ => (FileType::Directory, 0),
    };
    let (perm, nlink, blksize) = (0o700, 1, BLOCK_BYTES as u32);
    let (blocks, uid, gid, rdev, flags) = (0, 0, 0, 0, 0);
    FileAttr {
        ino,
        size,
        blocks,
        atime,
        mtime,
        ctime,
        crtime,
        kind,
        perm,
        nlink,
        uid,
        gid,
        rdev,
        flags,
        blksize,
    }
}

impl Filesystem for ImageFile {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&Duration::from_secs(3_600), &attributes(IMAGE), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::from_secs(3_600), &attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(self.image().boot), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (image, mut data) = (self.image(), vec![0; size as usize]);
        for (number, into) in (offset / BLOCK_BYTES as u64..).zip(data.chunks_mut(BLOCK_BYTES)) {
            if let Some(block) = image.current.get(&number) {
                into.copy_from_slice(block);
            }
        }
        reply.data(&data);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        FileHandle(boot): FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (is_off, mut image) = (self.power.is_off(), self.image());
        if boot != image.boot {
            return reply.written(data.len() as u32);
        }
        for (number, block) in (offset / BLOCK_BYTES as u64..).zip(data.chunks(BLOCK_BYTES)) {
            let block = Block::from(block);
            image.cache.extend((!is_off).then(|| (number, block.clone())));
            image.current.insert(number, block);
        }
        reply.written(data.len() as u32);
    }

    fn fsync(
        &self,
        _: &Request,
        _: INodeNo,
        FileHandle(boot): FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if boot != self.image().boot {
            return reply.ok();
        }
        let flush_time = self.image().flush_time;
        std::thread::sleep(flush_time);
        let mut supply = self.power.supply();
        // The power fails during this flush.
        supply.flushes_left = supply.flushes_left.map(|left| left.saturating_sub(1));
        if supply.flushes_left != Some(0) {
            let image = &mut *self.image();
            image.durable.extend(image.cache.drain(..));
        } else if !supply.is_draining {
            return supply.pending.push(reply);
        }
        reply.ok();
    }
}
