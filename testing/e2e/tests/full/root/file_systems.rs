//! Another program fills a volume whose file system is not ext4.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_programs::needs::{MKFS, needs};
use quorate_testkit::os::{Mount, use_own_mounts};
use quorate_testkit::{Member, Signal, base64, run, wait_until};
use serde_json::json;

/// Mounts a new volume of 400 MiB, and returns its path. Call [`use_own_mounts`] first.
fn mount(member: &Member, kind: &str) -> Result<(PathBuf, Mount)> {
    needs([MKFS]);
    let image = member.path("image");
    let volume = member.path("volume");
    File::create(&image)?.set_len(400 << 20)?;
    fs::create_dir(&volume)?;
    run(Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image)).success();
    let mount = Mount::new(&volume, &["-o", "loop", &image.to_string_lossy()])?;
    Ok((volume, mount))
}

fn start_on(member: &mut Member, volume: &Path) {
    member.start(&[&format!("--data-dir={}/data", volume.display())]);
    member.wait_ready();
}

/// Writes to another program's file until the volume is full.
fn fill(other: &mut File) {
    for bytes in [1 << 20, 4_096] {
        while other.write_all(&vec![1; bytes]).is_ok() {}
    }
}

/// Fills the volume under a member, whose directory may share its blocks with a copy. The member
/// must raise NOSPACE, and resume once its keys are deleted.
fn fill_and_recover(kind: &str, is_copied: bool) -> Result<()> {
    use_own_mounts();
    let [mut member] = Member::group();
    let (volume, _mount) = mount(&member, kind)?;
    start_on(&mut member, &volume);
    if is_copied {
        run(Command::new("cp")
            .args(["-a", "--reflink=always", "data", "copy"])
            .current_dir(&volume))
        .success();
    }
    let put = |number: usize| {
        let value = base64("x".repeat(900_000));
        member.try_call("kv/put", json!({"key": base64(format!("big/{number}")), "value": value}))
    };
    (0..if is_copied { 0 } else { 40 }).for_each(|number| drop(put(number).expect("it has space")));
    let mut other = File::create(volume.join("other"))?;
    // A running member could release its reserve now, and lose it to the other program. With
    // copy-on-write, it would then have to stop.
    member.signal(Signal::STOP);
    fill(&mut other);
    member.signal(Signal::CONT);
    let error = (40..100).find_map(|number| put(number).err()).expect("a refusal");
    if kind == "xfs" && !is_copied {
        // The other program also takes what the member releases for its next checkpoints.
        let end = Instant::now() + Duration::from_secs(4);
        while Instant::now() < end {
            fill(&mut other);
            sleep(Duration::from_millis(10));
        }
    }
    assert!(error.contains("database space exceeded"), "{error}\n{}", member.log_tail());
    let range = json!({"key": base64("big/"), "range_end": base64("big0")});
    let revision = member.call("kv/deleterange", range)["header"]["revision"].clone();
    member.call("kv/compaction", json!({"revision": revision}));
    if is_copied {
        // The member has nothing of its own to free.
        other.set_len(0)?;
    }
    wait_until("a write", || put(0).is_ok());
    Ok(())
}

#[test]
fn doctor_names_missing_inodes_as_the_cause_of_the_alarm() -> Result<()> {
    use_own_mounts();
    let [mut member] = Member::group();
    let volume = member.path("volume");
    fs::create_dir(&volume)?;
    let _mount = Mount::new(&volume, &["-t", "tmpfs", "-o", "size=400m,nr_inodes=99", "tmpfs"])?;
    start_on(&mut member, &volume);
    let mut files = 0;
    wait_until("the finding", || {
        while File::create(volume.join(files.to_string())).is_ok() {
            files += 1;
        }
        let put = json!({"key": base64(files.to_string()), "value": base64("x".repeat(900_000))});
        let _ = member.try_call("kv/put", put);
        member.ctl(&["doctor"]).text.contains("alarm on m0: the file system has no free inodes")
    });
    Ok(())
}

#[test]
fn deleting_keys_frees_a_full_xfs() -> Result<()> {
    fill_and_recover("xfs", false)
}

/// On a full XFS, `fallocate` fails even for a file that has all its blocks (RESERVE-3).
#[test]
fn the_reserve_of_a_sparse_copy_outlasts_a_start_on_a_full_xfs() -> Result<()> {
    use_own_mounts();
    let [mut member] = Member::group();
    let (volume, _mount) = mount(&member, "xfs")?;
    start_on(&mut member, &volume);
    let has_spare = |member: &Member| member.metric("quorate_spare_segments") >= Some(1.0);
    wait_until("the reserve", || has_spare(&member));
    member.stop();
    let script = "cp -a --reflink=never --sparse=always data copy && rm -r data && mv copy data";
    run(Command::new("sh").args(["-c", script]).current_dir(&volume)).success();
    start_on(&mut member, &volume);
    wait_until("the reserve", || has_spare(&member));
    member.stop();
    fill(&mut File::create(volume.join("other"))?);
    member.restart();
    // It may raise the alarm, and so never be healthy.
    member.process().wait_for_log("ready to serve client requests");
    wait_until("the reserve", || has_spare(&member));
    let spare = fs::metadata(volume.join("data/1.spare"))?;
    assert!(spare.blocks() * 512 >= spare.len());
    Ok(())
}

#[test]
fn a_full_xfs_with_shared_blocks_raises_the_alarm() -> Result<()> {
    fill_and_recover("xfs", true)
}

#[test]
fn a_full_btrfs_raises_the_alarm() -> Result<()> {
    fill_and_recover("btrfs", false)
}

#[test]
fn new_files_on_btrfs_are_not_copy_on_write_even_if_their_directory_is() -> Result<()> {
    use_own_mounts();
    let [mut member] = Member::group();
    let (volume, _mount) = mount(&member, "btrfs")?;
    fs::create_dir(volume.join("data"))?;
    start_on(&mut member, &volume);
    member.stop();
    let listing = run(Command::new("lsattr").arg(volume.join("data"))).success();
    assert!(listing.contains(".segment"), "{listing}");
    for line in
        listing.lines().filter(|line| line.ends_with(".segment") || line.ends_with(".spare"))
    {
        let (attributes, _) = line.split_once(' ').expect("attributes and a path");
        assert!(attributes.contains('C'), "{listing}");
    }
    Ok(())
}
