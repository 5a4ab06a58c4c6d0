//! Servers that ask to join under the name of another one.
//!
//! Nothing shows which of two such machines is the clone, so the advice keeps the data of both.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Finding, Namesake, Severity};

use crate::cluster::{Cluster, Names};
use crate::finding::Check;

const REFUSED: &str = "if it is a clone, stop its server, and remove its --join and --backup-to. \
    If it should be the member, check DNS and the firewall, or correct its \
    --initial-advertise-peer-urls: it keeps trying. Keep the data of both servers";
const WAITING: &str = "if it replaces a lost machine, wait. Otherwise one of the two machines is a \
    clone. Stop the server of that one while all other members are healthy, and keep its data";

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    // A server asks each member in turn, and not all of them may reach it.
    let mut namesakes = BTreeMap::<_, Namesake>::new();
    for report in cluster.statuses().flat_map(|(_, status)| &status.namesakes) {
        let key = (&report.name, &report.source_address);
        let namesake = namesakes.entry(key).or_insert_with(|| report.clone());
        namesake.responds_at_peer_urls |= report.responds_at_peer_urls;
        if namesake.member_source_address.is_empty() {
            namesake.member_source_address.clone_from(&report.member_source_address);
        }
    }
    namesakes.values().map(|namesake| finding(cluster, namesake)).collect()
}

fn finding(cluster: &Cluster<'_>, namesake: &Namesake) -> Finding {
    let Namesake { name, member_id, source_address, peer_urls, .. } = namesake;
    let is_visible = cluster.names == Names::Visible;
    let mut server = "a second server with the same name".to_owned();
    let mut url = "the peer URL that it advertises".to_owned();
    if is_visible {
        server = format!("a second server named {name}, at {source_address},");
        url = format!("{url} ({})", peer_urls.join(","));
    }
    let request = match member_id {
        0 => format!("{server} asks to join"),
        id => format!("{server} asks to replace {}", cluster.name(*id)),
    };
    if !namesake.responds_at_peer_urls {
        let problem = format!("{request}. It is refused, because it does not respond at {url}");
        return Finding { member_id: *member_id, ..Check::Members.warning(problem, REFUSED) };
    }
    let mut problem =
        format!("{request}. It responds at {url}, so it is admitted once that member is silent");
    if is_visible && !namesake.member_source_address.is_empty() {
        problem += &format!(". The member last connected from {}", namesake.member_source_address);
    }
    Finding { member_id: *member_id, ..Check::Members.finding(Severity::Error, problem, WAITING) }
}
