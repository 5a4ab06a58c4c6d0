//! Writes the parts of the page between `<!-- methods SERVICE… -->` or `<!-- fields MESSAGE… -->`
//! and `<!-- end -->`.

use prost_reflect::{FieldDescriptor, Kind};
use quorate_api::grpc::Policy;
use quorate_proto::method::{self, Method};

use super::{PAGE, POOL, assert_current, comment, permission, read, summary};

const END: &str = "<!-- end -->";
const MAX_COLUMNS: usize = 100;

#[test]
fn the_page_has_every_method_as_it_is_declared() {
    let (old, mut new, mut services) = (read(PAGE), String::new(), Vec::new());
    let mut lines = old.lines();
    while let Some(line) = lines.next() {
        new += &format!("{line}\n");
        let marker = line.strip_circumfix("<!-- ", " -->");
        let parts: Vec<_> = match marker.and_then(|marker| marker.split_once(' ')) {
            Some(("methods", names)) => {
                services.extend(names.split(' '));
                names.split(' ').map(methods).collect()
            }
            Some(("fields", names)) => names.split(' ').map(fields).collect(),
            _ => continue,
        };
        assert!(lines.any(|line| line == END), "{line} has no end");
        new += &format!("\n{}\n{END}\n", parts.join("\n"));
    }
    for service in Method::ALL.map(Method::service) {
        assert!(services.contains(&service), "add {service} to a `methods` marker in {PAGE}");
    }
    assert_current(PAGE, &new);
}

fn methods(service: &str) -> String {
    assert!(POOL.get_service_by_name(service).is_some(), "there is no service {service}");
    let mut table =
        format!("| {service} | JSON path | open to | description |\n|---|---|---|---|\n");
    for method in Method::ALL.into_iter().filter(|method| method.service() == service) {
        let paths = Policy::of(method).paths.iter().map(|path| format!("`/v3/{path}`"));
        let paths = paths.reduce(|all, path| format!("{all}, {path}"));
        let paths = paths.unwrap_or_else(|| "none".to_owned());
        let kind = if method.kind() == method::Kind::Unary { "" } else { " (stream)" };
        let (name, (users, _), summary) = (method.name(), permission(method), summary(method));
        table += &format!("| {name}{kind} | {paths} | {users} | {summary} |\n");
    }
    table
}

fn fields(name: &str) -> String {
    let mut found = POOL.all_messages().filter(|message| message.name() == name);
    let (Some(message), None) = (found.next(), found.next()) else {
        panic!("not exactly one message has the name {name}");
    };
    let file = message.parent_file();
    let mut text = wrap(&format!("**{name}** {}", comment(&file, message.path())), "") + "\n";
    for field in message.fields().filter(|field| field.name() != "header") {
        let comment = comment(&file, field.path());
        assert!(!comment.is_empty(), "add a comment to {}", field.full_name());
        text += &wrap(&format!("- `{}` ({}): {comment}", field.name(), type_name(&field)), "  ");
    }
    text
}

fn type_name(field: &FieldDescriptor) -> String {
    let name = match field.kind() {
        Kind::Message(message) => message.name().to_owned(),
        Kind::Enum(names) => {
            let names: Vec<_> = names.values().map(|value| format!("`{}`", value.name())).collect();
            names.join(", ")
        }
        scalar => format!("{scalar:?}"),
    };
    if field.is_list() { format!("list of {name}") } else { name }
}

/// Breaks a paragraph into lines. All but the first begin with `indent`.
fn wrap(paragraph: &str, indent: &str) -> String {
    let (mut text, mut line) = (String::new(), String::new());
    for word in paragraph.split_whitespace() {
        if line.len() + 1 + word.len() > MAX_COLUMNS {
            text += &format!("{line}\n");
            line = indent.to_owned();
        } else if !line.is_empty() {
            line.push(' ');
        }
        line += word;
    }
    text + &line + "\n"
}
