//! The table of a source or sink, and the servers that it connects to (pure). Only the catalog knows the
//! table's buckets, so the client of S3 checks those.

use weir_core::Settings;
use weir_operator_api::places::{DataSet, Destination, Endpoint, Places};

use crate::options::SOURCE;
use crate::settings::{Access, Login};

pub fn of(settings: &Settings<'_>) -> Places {
    let Access { uri, warehouse, login, name, .. } = Access::read(settings, SOURCE.on(settings));
    let catalog = Endpoint::of_http(&uri);
    let mut table =
        DataSet::at("iceberg", catalog.as_ref(), format!("{}.{}", name.namespace.join("."), name.table));
    // Warehouses of one catalog can have tables of the same name. An address could hold credentials.
    if let Some(warehouse) = warehouse.as_ref().filter(|name| !name.contains(['@', '?'])) {
        table.namespace += &format!("/{}", warehouse.trim_matches('/'));
    }
    let issuer = if let Login::Client { server, .. } = login { server } else { None };
    Places::of([table])
        .reaching("uri", [Destination::server(catalog)])
        .reaching("oauth2_server_uri", issuer.map(|url| Destination::server(Endpoint::of_http(&url))))
        .reaching("warehouse", warehouse.and_then(|path| weir_s3::destination_of(&path, settings)))
}
