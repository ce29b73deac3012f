//! The description of connectors as Markdown, for the manual and `weir connectors`, and as JSON, for tools.

use serde_json::{Value, json};

use crate::{Connector, Connectors, Format, Groups, Setting, Takes};

/// The settings that users can give.
fn all(groups: Groups) -> impl Iterator<Item = &'static Setting> {
    groups.iter().copied().flatten().filter(|setting| !setting.is_internal)
}

/// The reference of these connectors and of their formats. What their parts share is described once.
pub fn markdown<'a>(connectors: impl IntoIterator<Item = &'a Connector>) -> String {
    let (mut page, mut formats) = (String::new(), Vec::<&Format>::new());
    let mut earlier: Vec<&Connector> = Vec::new();
    for connector in connectors {
        page += &format!("\n## {}\n\n{}\n", connector.name, connector.help);
        let kinds = |of: &Connector| Vec::from_iter(of.kinds().map(|(_, kind)| kind.name));
        let original = earlier.iter().copied().find(|other| kinds(other) == kinds(connector));
        earlier.push(connector);
        if let Some(Connector { name, options, .. }) = original {
            page += &format!("\nIt has the settings, options, formats and metadata of `{name}`.\n");
            let own = all(connector.options).filter(|of| all(options).all(|other| other != *of));
            page += &section(&format!("Other SQL options of `{}`", connector.name), own, &mut Vec::new());
            continue;
        }
        if !connector.formats.is_empty() {
            let names: Vec<String> = connector.formats.iter().map(|format| title(format)).collect();
            page += &format!("\nFormats: {}.\n", names.join(", "));
        }
        let shown = &mut Vec::new();
        for (role, kind) in connector.kinds() {
            page += &section(&format!("The {role} `{}`", kind.name), all(kind.settings), shown);
        }
        page += &section(&format!("More SQL options of `{}`", connector.name), all(connector.options), shown);
        if !connector.metadata.is_empty() {
            page += &format!("\n### Metadata of `{}`\n\n", connector.name);
            page += "| YAML | SQL | Type | Writable | Meaning |\n|---|---|---|---|---|\n";
        }
        for of in connector.metadata {
            let (sql_type, writable) = ((of.sql_type)(), if of.is_writable { "yes" } else { "" });
            page += &format!("| `{}` | `{}` | `{sql_type}` | {writable} | {} |\n", of.name, of.key, of.help);
        }
        for format in connector.formats {
            formats.extend(formats.iter().all(|known| title(known) != title(format)).then_some(*format));
        }
    }
    if !formats.is_empty() {
        page += "\n## Formats\n\nIn SQL, an option begins with the name of its format: `csv.null-literal`.\n";
    }
    let shown = &mut Vec::new();
    for format in formats {
        let is_read = |of: &&Setting| all(format.read).any(|read| read.name == of.name);
        let settings = all(format.read).chain(all(format.written).filter(|of| !is_read(of)));
        page +=
            &section(&format!("The format {}", title(format)), settings.chain(all(format.options)), shown);
    }
    page
}

fn title(format: &Format) -> String {
    match format.name {
        "" => format!("`{}` (not in SQL)", format.word),
        name if name == format.word => format!("`{name}`"),
        name => format!("`{}` (SQL: `{name}`)", format.word),
    }
}

/// Settings that are among `shown` are only named.
fn section(
    title: &str,
    settings: impl Iterator<Item = &'static Setting>,
    shown: &mut Vec<&'static Setting>,
) -> String {
    let code = |text: &str| if text.is_empty() { String::new() } else { format!("`{text}`") };
    let (mut rows, mut ignored, mut repeated) = (String::new(), Vec::new(), Vec::new());
    for setting in settings {
        let (name, sql) = (code(setting.name), code(&setting.sql_name().unwrap_or_default()));
        let default =
            if setting.is_required { "required".into() } else { code(setting.default.unwrap_or("")) };
        let (values, help) = (setting.takes.expected(), setting.help.replace('|', "\\|"));
        let values = if setting.is_secret { format!("{values}, secret") } else { values };
        match setting.takes {
            Takes::Ignored => ignored.push(if sql.is_empty() { name } else { sql }),
            _ if shown.contains(&setting) => repeated.push(if name.is_empty() { sql } else { name }),
            Takes::Refused => rows += &format!("| | {sql} | | | Not supported: {help}. |\n"),
            _ => rows += &format!("| {name} | {sql} | {values} | {default} | {help} |\n"),
        }
        shown.push(setting);
    }
    if !rows.is_empty() {
        rows = format!("\n| YAML | SQL | Values | Default | Meaning |\n|---|---|---|---|---|\n{rows}");
    }
    if !repeated.is_empty() {
        rows += &format!("\nAs above: {}.\n", repeated.join(", "));
    }
    if !ignored.is_empty() {
        rows += &format!("\nAccepted without effect: {}.\n", ignored.join(", "));
    }
    if rows.is_empty() { rows } else { format!("\n### {title}\n{rows}") }
}

/// The same as a list of objects, one for each connector.
pub fn json(connectors: &Connectors) -> Value {
    let format = |of: &&Format| {
        json!({
            "name": of.word, "sql": Some(of.name).filter(|name| !name.is_empty()), "changes": of.has_changes,
            "read": settings(of.read), "written": settings(of.written), "options": settings(of.options),
        })
    };
    let connector = |of: &Connector| {
        let metadata = of.metadata.iter().map(|of| {
            let sql_type = (of.sql_type)().to_string();
            json!({
                "name": of.name, "sql": of.key, "type": sql_type, "writable": of.is_writable, "help": of.help,
            })
        });
        let mut object = json!({
            "name": of.name, "help": of.help, "sql": of.tables.is_some(), "keyed": of.is_keyed,
            "options": settings(of.options), "metadata": Value::from_iter(metadata),
            "formats": Value::from_iter(of.formats.iter().map(format)),
        });
        for (role, kind) in of.kinds() {
            object[role] = json!({"kind": kind.name, "settings": settings(kind.settings)});
        }
        object
    };
    connectors.iter().map(connector).collect()
}

fn settings(groups: Groups) -> Value {
    let object = |of: &Setting| {
        let values = match of.takes {
            Takes::Text => json!({"type": "string"}),
            Takes::Texts => json!({"type": "strings"}),
            Takes::Boolean => json!({"type": "boolean"}),
            Takes::Integer(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
            Takes::Number(min, max) => json!({"type": "number", "minimum": min, "maximum": max}),
            Takes::Duration => json!({"type": "duration"}),
            Takes::Choice(words) => json!({"type": "string", "enum": words}),
            Takes::Structure => json!({"type": "structure"}),
            Takes::Ignored => json!({"type": "ignored"}),
            Takes::Refused => json!({"type": "refused"}),
        };
        json!({
            "name": Some(of.name).filter(|name| !name.is_empty()), "sql": of.sql_name(), "values": values,
            "default": of.default, "required": of.is_required, "secret": of.is_secret, "help": of.help,
        })
    };
    all(groups).map(object).collect()
}
