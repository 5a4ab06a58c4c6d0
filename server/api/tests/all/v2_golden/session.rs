//! A member with a client of both APIs.

use std::collections::BTreeMap;

use quorate_daemon::config::Config;
use quorate_node::Node;

use super::v2::Lines;
use quorate_embedded::Member;

pub(super) struct Session {
    pub(super) node: Node,
    pub(super) watches: BTreeMap<String, Lines>,
    member: Member,
}

impl Session {
    pub(super) async fn start() -> Self {
        let member = Member::start_with(|config| {
            config.member.logins.bcrypt_cost = 4;
            // A script prints them.
            config.member.advertise_client_urls = Config::default().member.advertise_client_urls;
        })
        .await;
        Self { node: member.node.clone(), watches: BTreeMap::new(), member }
    }

    /// Runs a request, and returns its output with a final newline.
    pub(super) async fn run(&mut self, request: &str) -> String {
        let (dialect, rest) = request.split_once(' ').expect("a dialect and a request");
        let run = match dialect {
            "v2" => super::v2::run(self, rest).await,
            "v3" => super::v3::run(&self.node, rest).await,
            other => panic!("no dialect {other}"),
        };
        format!("{run}\n")
    }

    pub(super) async fn stop(self) {
        drop(self.watches);
        self.member.stop().await;
    }
}

/// Decodes `\xNN` in a word.
pub(super) fn bytes(word: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once("\\x") {
        out.extend_from_slice(before.as_bytes());
        out.push(u8::from_str_radix(&after[..2], 16).expect("two hexadecimal digits"));
        rest = &after[2..];
    }
    out.extend_from_slice(rest.as_bytes());
    out
}
