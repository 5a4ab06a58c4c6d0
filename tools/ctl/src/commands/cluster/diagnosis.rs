//! What `status` and `doctor` find out beside the response of one member: whether the endpoints
//! have different histories, and what a member reports without a login.

use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Reason};
use quorate_member::handshake::Lineage;
use quorate_proto::inspect::{LastWrite, MembersRequest, MembersResponse};

/// The endpoints that have one history.
struct Side<'a> {
    endpoints: Vec<&'a str>,
    last_write: LastWrite,
    lineage: Lineage,
}

/// Describes the histories of the endpoints; `None` if those that respond have only one.
pub(crate) async fn split_endpoints(client: &Client) -> Option<String> {
    let settings = client.settings();
    if settings.endpoints.len() <= 1 {
        return None;
    }
    let sides = settings.endpoints.iter().map(async |endpoint| {
        let member = client.member(endpoint).ok()?.with_timeout(settings.dial_timeout);
        Side::of(endpoint, member.read(MembersRequest {}).await.ok()?)
    });
    describe(join_all(sides).await.into_iter().flatten())
}

impl<'a> Side<'a> {
    fn of(endpoint: &'a str, response: MembersResponse) -> Option<Self> {
        let id = response.header?.member_id;
        let status = response.members.into_iter().find(|member| member.id == id)?.status?;
        let last_write = status.last_write?;
        let lineage = Lineage::decode(&status.lineage)?;
        Some(Self { endpoints: vec![endpoint], last_write, lineage })
    }

    fn is_same_history(&self, other: &Self) -> bool {
        self.last_write.cluster_id == other.last_write.cluster_id
            && self.lineage.conflict(&other.lineage).is_none()
    }
}

fn describe<'a>(members: impl Iterator<Item = Side<'a>>) -> Option<String> {
    // The newest member of each side comes first, and represents it.
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.last_write.revision));
    let mut sides = Vec::<Side<'_>>::new();
    for member in members {
        match sides.iter_mut().find(|side| side.is_same_history(&member)) {
            Some(side) => side.endpoints.extend(member.endpoints),
            None => sides.push(member),
        }
    }
    let each = sides.iter().map(|Side { endpoints, last_write, .. }| {
        let id = last_write.cluster_id;
        let endpoints = endpoints.join(", ");
        format!("{id:x}: {endpoints}, whose last write is {last_write}")
    });
    let count = sides.len();
    let each = each.collect::<Vec<_>>().join("; ");
    (count > 1).then(|| {
        format!("the endpoints belong to {count} different clusters, with separate data ({each})")
    })
}

/// The first report of problems that an endpoint gives without a login. Its last line is advice.
pub(crate) async fn without_login(client: &Client) -> Option<String> {
    let client = client.with_timeout(client.settings().dial_timeout);
    let texts = client.settings().endpoints.iter().map(async |endpoint| {
        let request = http::Request::get("/diagnosis").body(String::new()).ok()?;
        let response = client.http(endpoint, request).await.ok()?;
        let text = str::from_utf8(response.body()).ok()?.trim_end();
        (response.status().is_success() && !text.is_empty()).then(|| text.to_owned())
    });
    join_all(texts).await.into_iter().flatten().next()
}

/// Adds advice to the error of a request that needs a login, and what can be seen without one.
pub(crate) async fn explain_login(client: &Client, mut failure: Failure) -> Failure {
    failure.text += match failure.reason {
        Some(Reason::LoginTimedOut | Reason::NoLeader) => ". Logging in requires a quorum",
        Some(Reason::NoUser) => ". Log in with --user",
        Some(Reason::NoEndpoints) => return failure,
        _ => "",
    };
    failure.text.extend(without_login(client).await.map(|text| format!("\n{text}")));
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_with_one_cluster_id_and_different_lineages_are_two_sides() {
        let side = |(endpoint, revision, lineage)| Side {
            endpoints: vec![endpoint],
            last_write: LastWrite { cluster_id: 7, revision, ..LastWrite::default() },
            lineage: Lineage::decode(lineage).unwrap(),
        };
        let members = [("a", 2, "1=a"), ("b", 3, "1=a,2=b"), ("c", 21, "1=c,2=d")];
        assert_eq!(describe(members.map(side).into_iter().take(2)), None);
        let text = describe(members.map(side).into_iter()).unwrap();
        let sides =
            "(7: c, whose last write is revision 21; 7: b, a, whose last write is revision 3)";
        assert!(text.ends_with(sides), "{text}");
    }
}
