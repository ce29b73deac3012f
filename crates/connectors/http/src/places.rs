//! The server of a webhook (pure). Its path and query are left out, since they often are the secret.

use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_core::Settings;

use crate::secrets::origin;

pub fn of(settings: &Settings<'_>) -> Places {
    let origin = origin(settings.required_text("url").trim());
    let server = Endpoint::of_http(&origin);
    let scheme = if origin.to_ascii_lowercase().starts_with("http:") { "http" } else { "https" };
    // Only the reference tells one secret address from another.
    let name = if origin.starts_with("${") { origin.as_str() } else { "webhook" };
    Places::of([DataSet::at(scheme, server.as_ref(), name)]).reaching("url", [Destination::server(server)])
}
