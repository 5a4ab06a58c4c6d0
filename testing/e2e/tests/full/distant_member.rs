//! Two near members, and one with priority 0 whose frames from them are delayed.

use std::io::{Read as _, Write as _, copy};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::thread::{scope, sleep, spawn};
use std::time::{Duration, Instant};

use quorate_testkit::{Member, size, wait_until};

const DELAY: Duration = Duration::from_millis(80);

/// Forwards connections to a port, and delays what the callers send. Returns its URL.
fn delay_to(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let forward = move |mut caller: TcpStream| -> std::io::Result<()> {
        let mut member = TcpStream::connect(("127.0.0.1", port))?;
        member.set_nodelay(true)?;
        let (mut from, mut to) = (member.try_clone()?, caller.try_clone()?);
        spawn(move || (copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
        let (sender, receiver) = channel::<(Instant, Vec<u8>)>();
        spawn(move || {
            for (due, bytes) in receiver {
                sleep(due.saturating_duration_since(Instant::now()));
                let _ = member.write_all(&bytes);
            }
            member.shutdown(Shutdown::Both)
        });
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = caller.read(&mut buffer)? {
            let _ = sender.send((Instant::now() + DELAY, buffer[..count].to_vec()));
        }
        Ok(())
    };
    spawn(move || {
        listener.incoming().flatten().for_each(|caller| drop(spawn(move || forward(caller))))
    });
    url
}

/// Prints how long the slowest failover took.
#[test]
fn a_near_member_leads_after_each_kill_and_no_write_fails() {
    let mut members: [Member; 3] = Member::group();
    let (direct, url) = (members[2].peer.url(), delay_to(members[2].peer.number));
    for member in &mut members {
        member.initial_cluster = member.initial_cluster.replace(&direct, &url);
    }
    let [first, second, far] = &mut members;
    far.start(&["--leader-priority=0", &format!("--initial-advertise-peer-urls={url}")]);
    let (mut near, mut slowest) = ([first, second], Duration::ZERO);
    near.iter_mut().for_each(|member| member.restart());
    near.iter_mut().for_each(|member| member.wait_ready());
    far.wait_ready();
    for _ in 0..size(10, 100) {
        wait_until("a near leader", || near.iter().any(|member| member.is_leader()));
        near.sort_by_cached_key(|member| !member.is_leader());
        let ([leader, survivor], is_done) = (&mut near, AtomicBool::new(false));
        scope(|scope| {
            for member in [&**survivor, &*far] {
                let is_done = &is_done;
                scope.spawn(move || {
                    // Bounded, so that a failure below ends the test.
                    (0..10_000)
                        .take_while(|_| !is_done.load(Relaxed))
                        .for_each(|_| _ = member.put("key", "value"));
                });
            }
            sleep(4 * DELAY);
            let began = Instant::now();
            leader.kill();
            wait_until("the other near member", || survivor.is_leader());
            slowest = slowest.max(began.elapsed());
            is_done.store(true, Relaxed);
        });
        leader.restart();
        leader.wait_ready();
    }
    println!("the slowest failover took {slowest:?}");
}
