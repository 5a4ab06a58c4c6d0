//! Configures the DNS library from `resolv.conf`.
//!
//! The library stops reading at the first line or option that it cannot parse. glibc and Go skip
//! those, and real files have them. So the library gets each line, and each option, separately.
//!
//! Source: resolv.conf(5).

use std::time::Duration;

use domain::resolv::StubResolver;
use domain::resolv::stub::conf::ResolvConf;

/// With `options timeout:0`, every query would fail. glibc and Go wait this long instead.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a resolver with the settings of `/etc/resolv.conf`. Without a readable file, it queries
/// the name server on this host, as glibc and Go do.
pub fn system_resolver() -> StubResolver {
    let bytes = std::fs::read("/etc/resolv.conf").unwrap_or_default();
    StubResolver::from_conf(parse(&bytes))
}

pub(crate) fn parse(bytes: &[u8]) -> ResolvConf {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    let mut conf = ResolvConf::new();
    for line in text.lines() {
        let line = line.split_once(['#', ';']).map_or(line, |(setting, _comment)| setting);
        let mut words = line.split_whitespace();
        if words.next() == Some("options") {
            for option in words {
                let _ = conf.parse(&mut format!("options {option}").as_bytes());
            }
        } else {
            let _ = conf.parse(&mut line.as_bytes());
        }
    }
    conf.options.timeout = conf.options.timeout.max(MIN_TIMEOUT);
    conf.finalize();
    conf
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_of_resolv_conf_hides_the_settings_after_it() {
        let expected =
            "nameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch a b .\noptions ndots:5\n";
        let settings = b"nameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch a b\noptions ndots:5";
        let first_lines: [&[u8]; 8] = [
            b"",
            b"\xef\xbb\xbf",
            b"lookup file bind\n",
            b"  # an indented comment\n",
            b"# Latin-1: f\xfcr\n",
            b"nameserver\n",
            b"domain a b\n",
            b"options timeout:2s\n",
        ];
        let mut files = first_lines.map(|first| [first, settings].concat()).to_vec();
        files.push(
            b"nameserver 192.0.2.1 # first\r\nnameserver 192.0.2.2 \r\nsearch a b ; c\r\n\
              options trust-ad timeout: ndots:5\r\n"
                .to_vec(),
        );
        for file in files {
            assert_eq!(parse(&file).to_string(), expected, "{}", file.escape_ascii());
        }
    }

    #[test]
    fn a_timeout_of_zero_in_resolv_conf_lets_queries_succeed() {
        assert_eq!(parse(b"options timeout:0").options.timeout, MIN_TIMEOUT);
    }
}
