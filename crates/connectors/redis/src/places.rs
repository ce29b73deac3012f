//! The keys of a sink or lookup table, and the servers that it connects to (pure).

use redis::{ConnectionAddr, IntoConnectionInfo};
use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_core::Settings;

use crate::sink_settings::read_address;

pub fn of(settings: &Settings<'_>) -> Places {
    let address = read_address(settings);
    let (namespace, destination) = server(&address.url);
    let commands = settings.texts("commands").unwrap_or_default();
    let (written, read) = (commands.iter().filter_map(|command| key_of(command)), settings.text("key"));
    // All keys with the same text before their first column are one data set.
    let name = |key: &str| key.split_once('{').map_or(key.to_owned(), |(start, _)| format!("{start}*"));
    let keys = written.chain(read.as_deref().map(|key| key.trim_matches('"')));
    Places::of(keys.map(|key| DataSet::new(&namespace, name(key))))
        // With Sentinels, the host in the URL is only the name of the primary.
        .reaching("url", destination.filter(|_| address.sentinels.is_empty()))
        .reaching("sentinels", address.sentinels.iter().filter_map(|url| server(url).1))
}

fn key_of(command: &str) -> Option<&str> {
    let rest = command.trim().split_once(char::is_whitespace)?.1.trim_start();
    rest.strip_prefix('"').map_or(rest.split_whitespace().next(), |quoted| quoted.split('"').next())
}

/// The namespace of a URL, and its server unless that is a socket on this machine.
fn server(url: &str) -> (String, Option<Destination>) {
    let read = url.into_connection_info().ok();
    let database = read.as_ref().map_or(0, |read| read.redis_settings().db());
    let server = Destination::server(match read.as_ref().map(|read| read.addr()) {
        Some(ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) => {
            Endpoint::parse(host, *port)
        }
        Some(ConnectionAddr::Unix(path)) => return (format!("redis://{}/{database}", path.display()), None),
        _ => None,
    });
    (format!("redis://{server}/{database}"), Some(server))
}
