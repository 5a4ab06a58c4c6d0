use std::cmp::Reverse;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::inspect::{ActivityRequest, Client, CloseClientRequest, MemberActivity};
use quorate_proto::time::rfc1123;

use crate::arguments::number;
use crate::context::Context;
use crate::print::{Row, size};

/// List client connections on all members, busiest first.
#[derive(clap::Args)]
pub(crate) struct Clients {
    #[command(subcommand)]
    action: Option<Action>,
    /// Maximum connections to list per member.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Close a connection and cancel its requests (the client may reconnect).
    Close {
        /// Connection ID, as listed by `clients`.
        id: String,
        /// Name or ID of the member that the client is connected to.
        ///
        /// Required unless the cluster has only one member.
        #[arg(long)]
        member: Option<String>,
    },
}

impl Clients {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(Action::Close { id, member }) = self.action {
            return close(context, &id, member.as_deref()).await;
        }
        let request = ActivityRequest { clients: self.limit, ..ActivityRequest::default() };
        let response = context.inspect(request).await?;
        let mut clients = Vec::new();
        for member in &response.members {
            let connections = member.clients.iter().cloned();
            clients.extend(connections.map(|client| (member.name.clone(), client)));
        }
        clients.sort_by_key(|(_, client)| Reverse(client.requests));
        context.print.columns(&response, &clients, |(member, client)| row(member, client))?;
        for member in response.members.iter().filter(|activity| !activity.error.is_empty()) {
            note!("{} {}: its clients are not listed", member.name, member.error);
        }
        Ok(())
    }
}

async fn close(context: &Context, id: &str, member: Option<&str>) -> Result<(), Failure> {
    let id = number(id, 10)?.unsigned_abs();
    let members = context.inspect(ActivityRequest::default()).await?.members;
    // Each member numbers its own connections, so an id alone could close the wrong one.
    let is_selected = |activity: &&MemberActivity| {
        member.is_none_or(|name| name == activity.name || name == format!("{:x}", activity.id))
    };
    let [member] = members.iter().filter(is_selected).collect::<Vec<_>>()[..] else {
        let names = members.iter().map(|activity| format!("{} ({:x})", activity.name, activity.id));
        let names = names.collect::<Vec<_>>().join(", ");
        let text = format!(
            "use --member to specify which member client {id} is connected to: one of {names}"
        );
        return Err(Failure::arguments(text));
    };
    let response = context.inspect(CloseClientRequest { id, member_id: member.id });
    let response = response.await?;
    let text = format!("Client {id} closed");
    context.print.response(&response, |out| out.line(text))
}

fn row(member: &str, client: &Client) -> Row {
    let tls = if client.is_tls { " TLS" } else { "" };
    vec![
        ("MEMBER", member.to_owned()),
        ("ID", client.id.to_string()),
        ("ADDRESS", address(client)),
        ("USER", user(client)),
        ("PROTOCOL", format!("{}{tls}", client.protocol)),
        ("SINCE", rfc1123(client.connected_at)),
        ("REQUESTS", client.requests.to_string()),
        ("RECEIVED", size(client.received_bytes)),
        ("SENT", size(client.sent_bytes)),
        ("LEASES", client.unrevoked_leases.to_string()),
        ("WATCHES", client.watches.to_string()),
    ]
}

/// The address of a client.
pub(super) fn address(client: &Client) -> String {
    match &client.address[..] {
        "" => "unix socket".to_owned(),
        address => address.to_owned(),
    }
}

/// The user, else the name in the certificate.
pub(super) fn user(client: &Client) -> String {
    let mut names = [&client.user, &client.common_name].into_iter();
    let name = names.find(|name| !name.is_empty());
    name.map_or_else(|| "-".to_owned(), Clone::clone)
}
