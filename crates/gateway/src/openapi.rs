//! Makes the OpenAPI document from the table of routes (pure).

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};
use weir_proto::v1::TokenRole as Role;

use crate::error::ApiError;
use crate::route::{Route, groups, has_body};

pub(crate) fn document() -> Value {
    let settings = SchemaSettings::openapi3().with_transform(RecursiveTransform(mark_reference_nullable));
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    for group in groups() {
        for route in &group.routes {
            let mut operation = operation(route, &mut schemas);
            operation["tags"] = json!([group.name]);
            paths[template(route)][route.method.as_str().to_lowercase()] = operation;
        }
    }
    let apply_transforms = true;
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Weir", "version": env!("CARGO_PKG_VERSION")},
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(apply_transforms),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

/// The path of a route. OpenAPI has no mark for a parameter that takes several segments.
fn template(route: &Route) -> String {
    route.path.replace("{*", "{")
}

/// The library writes an optional message as a choice between it and null. Generators of clients would give
/// such a field a union type instead of the message's.
fn mark_reference_nullable(schema: &mut Schema) {
    let choices = schema.get("anyOf").and_then(Value::as_array).map(Vec::as_slice);
    let Some([reference, other]) = choices else { return };
    if other["enum"] == json!([null]) {
        let references = json!([reference]);
        schema.remove("anyOf");
        schema.insert("allOf".to_owned(), references);
        schema.insert("nullable".to_owned(), true.into());
    }
}

/// A schema in the dialect of OpenAPI 3.0.
fn written(mut schema: Schema, schemas: &mut SchemaGenerator) -> Value {
    schemas.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    json!(schema)
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let path = template(route);
    let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let segment = |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
    let mut parameters: Vec<Value> = names.map(segment).collect();
    let (input, (status, output)) = (written((route.input)(schemas), schemas), (route.output)(schemas));
    let error = written(schemas.subschema_for::<ApiError>(), schemas);
    let mut operation = json!({
        "summary": route.summary,
        "x-role": route.needs.role.name(),
        "responses": {
            status.to_string(): {"description": "Success"},
            "default": {"description": "Refused or failed", "content": content(error)},
        },
    });
    if let Some(output) = output {
        operation["responses"][status.to_string()]["content"] = content(written(output, schemas));
    }
    if route.needs.role != Role::Unspecified {
        operation["security"] = json!([{"token": []}]);
    }
    let is_push = route.needs.role == Role::Push;
    if is_push {
        let rows = json!({"oneOf": [{"type": "object"}, {"type": "array", "items": {"type": "object"}}]});
        operation["requestBody"] = json!({"required": true, "content": content(rows)});
    }
    if has_body(&route.method) && !is_push {
        operation["requestBody"] =
            json!({"required": input["required"].is_array(), "content": content(input)});
    } else {
        for (name, schema) in input["properties"].as_object().into_iter().flatten() {
            let mut schema = schema.clone();
            // A query has no null: its parameter is left out.
            schema.as_object_mut().map(|of| [of.remove("nullable"), of.remove("default")]);
            parameters.push(json!({"name": name, "in": "query", "schema": schema}));
        }
    }
    operation["parameters"] = parameters.into();
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_message_is_a_nullable_reference() {
        let document = document();
        let summary = &document["components"]["schemas"]["JobDetails"]["properties"]["summary"];
        assert_eq!(summary["allOf"], json!([{"$ref": "#/components/schemas/JobSummary"}]));
        assert_eq!(summary["nullable"], true);
        assert!(!document.to_string().contains("anyOf"));
    }
}
