//! The log lines that other software waits for.

use crate::new_member;

const COMPAT: &str = include_str!("../../../../docs/compat.md");

#[test]
fn a_start_logs_every_text_that_the_documentation_promises() {
    let lines = COMPAT.lines().skip_while(|line| *line != "### Log lines").skip(1);
    let section = lines.take_while(|line| !line.starts_with('#'));
    let rows = section.filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let texts: Vec<_> = rows.map(|(text, _)| text).collect();
    assert!(texts.contains(&r#""status":"SERVING""#), "{texts:?}");

    let mut member = new_member();
    member.start(&[]);
    for text in texts {
        member.process().wait_for_log(text);
    }
}
