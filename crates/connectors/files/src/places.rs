//! The data sets and buckets of files (pure).

use weir_connector_api::places::{DataSet, Places};
use weir_core::Settings;

pub fn of(settings: &Settings<'_>) -> Places {
    let paths = settings.required_texts("path");
    Places::of(paths.iter().map(|path| DataSet::of_path(path)))
        .reaching("path", paths.iter().filter_map(|path| weir_s3::destination_of(path, settings)))
}
