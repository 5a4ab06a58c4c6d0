//! Notifications to systemd when the server starts and stops.

use std::os::unix::net::UnixDatagram;

use quorate_testkit::TIMEOUT;

use crate::new_member;

#[test]
fn systemd_is_notified_when_the_server_is_ready_and_when_it_stops() {
    let mut member = new_member();
    let path = member.path("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("not zero");
    let receive = || {
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).expect("a message");
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    };
    member.spawn(member.command(&[]).env("NOTIFY_SOCKET", &path));
    assert_eq!(receive(), "READY=1");
    member.put("key", "value");
    member.stop().success();
    assert_eq!(receive(), "STOPPING=1");
}
