use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Reason, note};
use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, ResponseHeader,
};
use quorate_proto::inspect::MembersRequest;

use crate::arguments::{is_serializable, member_id, required};
use crate::context::Context;
use crate::message::quoted;
use crate::print::Format;

const NO_MEMBER: &str = "member ID is not provided";
const ROTATE_SECRET: &str = "note: the removed machine can rejoin with its join secret. If you no \
    longer trust it, rotate the secret: see \"A machine was stolen\" in the guide";

/// List, add and remove members.
#[derive(clap::Subcommand)]
pub(crate) enum Member {
    /// Add a member and print the settings to start it with.
    Add {
        /// Member name.
        name: Option<String>,
        /// Comma-separated peer URLs.
        #[arg(long, value_delimiter = ',')]
        peer_urls: Vec<String>,
        /// Add a learner, which cannot vote until promoted.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member permanently.
    Remove {
        /// Member name, or ID in hex.
        member: Option<String>,
    },
    /// Change a member's peer URLs.
    Update {
        /// Member name, or ID in hex.
        member: Option<String>,
        /// New peer URLs, comma-separated.
        #[arg(long, value_delimiter = ',')]
        peer_urls: Vec<String>,
    },
    /// List the members.
    List {
        /// Linearizable (l) or serializable (s).
        ///
        /// A serializable read is served by one member and may be stale.
        #[arg(long, default_value = "l", value_name = "l|s")]
        consistency: String,
    },
    /// Promote a learner.
    Promote {
        /// Member name, or ID in hex.
        member: Option<String>,
    },
}

impl Member {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Context { client, print } = context;
        match self {
            Self::Add { name, peer_urls, learner: is_learner } => {
                let name = required(name, "member name not provided")?;
                let request = MemberAddRequest { peer_ur_ls: check_urls(&peer_urls)?, is_learner };
                add(context, &name, request).await
            }
            Self::List { consistency } => list(context, is_serializable(&consistency)?).await,
            Self::Remove { member } => {
                let id = find(client, &required(member, NO_MEMBER)?, parse).await?;
                remove(context, id).await
            }
            Self::Update { member, peer_urls } => {
                let member = required(member, NO_MEMBER)?;
                let peer_ur_ls = check_urls(&peer_urls)?;
                let id = find(client, &member, parse).await?;
                let response = client.write(MemberUpdateRequest { id, peer_ur_ls }).await?;
                let text = summary(id, "updated in", response.header);
                print.response(&response, |out| out.line(text))
            }
            Self::Promote { member } => {
                let id = find(client, &required(member, NO_MEMBER)?, parse).await?;
                let response = client.write(MemberPromoteRequest { id }).await?;
                let text = summary(id, "promoted in", response.header);
                print.response(&response, |out| out.line(text))
            }
        }
    }
}

/// Returns the id of the member with this name or id. `parse` has the command's error for a bad id.
pub(super) async fn find(
    client: &Client,
    argument: &str,
    parse: fn(&str) -> Result<u64, Failure>,
) -> Result<u64, Failure> {
    let members = members(client, false).await?.members;
    let members = members.iter().map(|member| (member.id, &member.name[..]));
    select(&members.collect::<Vec<_>>(), argument, parse(argument))
}

/// Selects from the ids and names of the members. `id` is the argument parsed as an id.
///
/// Names such as `db1` are valid hex, too. A member with that id wins, as in etcdctl.
fn select(
    members: &[(u64, &str)],
    argument: &str,
    id: Result<u64, Failure>,
) -> Result<u64, Failure> {
    if matches!(&id, Ok(id) if members.iter().any(|(member, _)| member == id)) {
        return id;
    }
    // A member that has never started has an empty name.
    let named = members.iter().filter(|(_, name)| *name == argument && !name.is_empty());
    match named.map(|(id, _)| *id).collect::<Vec<_>>()[..] {
        // The server reports an unknown id.
        [] => id.map_err(|mut failure| {
            failure.text += "; no member has this name either: see `member list`";
            failure
        }),
        [id] => Ok(id),
        ref ids => {
            let ids = ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", ");
            let text = format!("several members are named {argument:?}: use one of the IDs {ids}");
            Err(Failure::arguments(text))
        }
    }
}

fn parse(id: &str) -> Result<u64, Failure> {
    member_id(id).map_err(|Failure { text, .. }| {
        Failure::arguments(format!("bad member ID arg ({text}), expecting ID in Hex"))
    })
}

fn check_urls(peer_urls: &[String]) -> Result<Vec<String>, Failure> {
    if peer_urls.iter().all(String::is_empty) {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let peer_urls: Vec<_> = peer_urls.iter().map(|url| url.trim().to_owned()).collect();
    // The server checks the rest.
    let is_known = |url: &&String| {
        let scheme = url.split_once("://").map(|(scheme, _)| scheme);
        matches!(scheme, Some("http" | "https" | "unix" | "unixs"))
    };
    match peer_urls.iter().find(|url| !is_known(url)) {
        None => Ok(peer_urls),
        Some(url) => {
            Err(Failure::error(format!("URL scheme must be http, https, unix, or unixs: {url}")))
        }
    }
}

fn summary(id: u64, action: &str, header: Option<ResponseHeader>) -> String {
    let cluster = header.map_or(0, |header| header.cluster_id);
    format!("Member {id:16x} {action} cluster {cluster:16x}")
}

async fn add(context: &Context, name: &str, request: MemberAddRequest) -> Result<(), Failure> {
    let advertised_urls = request.peer_ur_ls.join(",");
    let response = context.client.write(request).await?;
    let id = response.member.as_ref().map_or(0, |member| member.id);
    let mut urls = Vec::new();
    for member in &response.members {
        let name = if member.id == id { name } else { &member.name };
        urls.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    let action = match &response.member {
        Some(member) if member.is_learner => "added as learner to",
        _ => "added to",
    };
    context.print.response(&response, |out| {
        out.line(summary(id, action, response.header));
        out.line("");
        for (variable, value) in [
            ("NAME", name),
            ("INITIAL_CLUSTER", &urls.join(",")),
            ("INITIAL_ADVERTISE_PEER_URLS", &advertised_urls),
        ] {
            out.line(format_args!("ETCD_{variable}={}", quoted(value.as_bytes())));
        }
        out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    })
}

async fn remove(Context { client, print }: &Context, id: u64) -> Result<(), Failure> {
    // Ask first, because the only endpoint may be the removed member. Only a `--join` cluster has
    // a size, and it always has a secret. etcd refuses the request.
    let cluster = client.read(MembersRequest::default()).await;
    let may_have_join_secret = match cluster {
        Ok(cluster) => cluster.size > 0,
        Err(error) => error.reason() != Some(Reason::UnknownMethod),
    };
    let response = client.write(MemberRemoveRequest { id }).await?;
    let text = summary(id, "removed from", response.header);
    print.response(&response, |out| out.line(text))?;
    if may_have_join_secret {
        note!("{ROTATE_SECRET}");
    }
    Ok(())
}

async fn list(Context { client, print }: &Context, is_serializable: bool) -> Result<(), Failure> {
    let response = members(client, is_serializable).await?;
    if !matches!(print.format, Format::Simple | Format::Table) {
        return print.response(&response, |_| {});
    }
    print.rows(&response.members, |member| {
        let is_started = !member.name.is_empty();
        let status = if is_started { "started" } else { "unstarted" };
        vec![
            ("ID", format!("{:x}", member.id)),
            ("STATUS", status.to_owned()),
            ("NAME", member.name.clone()),
            ("PEER ADDRS", member.peer_ur_ls.join(",")),
            ("CLIENT ADDRS", member.client_ur_ls.join(",")),
            ("IS LEARNER", member.is_learner.to_string()),
        ]
    })
}

/// Requests the list of members.
pub(super) async fn members(
    client: &Client,
    is_serializable: bool,
) -> Result<MemberListResponse, Failure> {
    Ok(client.read(MemberListRequest { linearizable: !is_serializable }).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(argument: &str) -> Result<u64, String> {
        let members = [(0xa, "db1"), (0xb, "a"), (0xc, ""), (0xd, "twin"), (0xe, "twin")];
        select(&members, argument, parse(argument)).map_err(|failure| failure.text)
    }

    #[test]
    fn name_that_is_valid_hex_selects_its_member_unless_it_is_an_id() {
        assert_eq!(selected("db1"), Ok(0xa));
        assert_eq!(selected("a"), Ok(0xa));
        assert_eq!(selected("db2"), Ok(0xdb2));
    }

    #[test]
    fn spaces_around_peer_urls_are_ignored() {
        let urls = check_urls(&[" http://a:1 ".to_owned()]).unwrap();
        assert_eq!(urls, ["http://a:1"]);
    }

    #[test]
    fn empty_unknown_and_ambiguous_names_select_no_member() {
        assert!(selected("").unwrap_err().contains("no member has this name"));
        assert!(selected("m9").unwrap_err().contains("no member has this name"));
        assert!(selected("twin").unwrap_err().ends_with("use one of the IDs d, e"));
    }
}
