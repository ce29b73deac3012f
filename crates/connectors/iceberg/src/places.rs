//! The table of a source or sink, and the servers that it connects to (pure). Only the catalog knows the
//! table's buckets, so the client of S3 checks those.

use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_core::Settings;

use crate::access::{Access, Login};
use crate::options::SOURCE;
use crate::store::local_path;

pub fn of(settings: &Settings<'_>) -> Places {
    let Access { is_directory, uri, warehouse, login, name, .. } =
        Access::read(settings, SOURCE.on(settings));
    if is_directory {
        let path =
            format!("{}/{}/{}", local_path(&uri).unwrap_or(&uri), name.namespace.join("/"), name.table);
        let bucket = weir_s3::destination_of(&path, settings);
        return Places::of([DataSet::of_path(&path)]).reaching("warehouse", bucket);
    }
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
