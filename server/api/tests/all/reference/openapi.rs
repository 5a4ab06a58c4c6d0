//! Describes the JSON gateway in OpenAPI 3.0, which more code generators read than 3.1.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_api::grpc::{Permission, Policy};
use quorate_proto::method::{self, Method};
use serde_json::{Map, Value, json};

use super::{assert_current, comment, description, descriptor, permission, summary};

const INTRODUCTION: &str = "etcd's v3 API as JSON, and Quorate's Inspect service. Bytes, such as \
    keys and values, are base64. 64-bit integers are strings; requests also accept numbers. \
    Responses omit fields that are zero, false or empty, and enums that have their first value.";

#[test]
fn the_openapi_file_has_every_json_call_as_it_is_declared() {
    let (mut schemas, mut paths) = (Schemas::default(), Map::new());
    for method in Method::ALL {
        for (position, path) in Policy::of(method).paths.iter().enumerate() {
            let operation = operation(method, position > 0, &mut schemas);
            paths.insert(format!("/v3/{path}"), json!({"post": operation}));
        }
    }
    let error = json!({"type": "object", "required": ["code", "message"], "properties": {
        "code": {"type": "integer", "format": "int32", "description": "The gRPC status code."},
        "error": {"type": "string", "description": "The message again, except in a stream."},
        "message": {"type": "string"},
    }});
    schemas.0.insert("Error".to_owned(), error);
    let mut document = json!({
        "openapi": "3.0.3",
        // The version of the API, so that a release need not change this file.
        "info": {"title": "Quorate", "version": "3", "description": INTRODUCTION},
        "servers": [{"url": "http://localhost:2379"}],
        // A token is optional while authentication is disabled.
        "security": [{}, {"token": []}],
        "paths": paths,
        "components": {
            "schemas": schemas.0,
            "responses": {
                "Error": failure(reference("Error")),
                "StreamError": failure(json!({"oneOf": [
                    reference("Error"),
                    {"type": "object", "required": ["error"],
                        "properties": {"error": reference("Error")}},
                ]})),
            },
            "securitySchemes": {"token": {"type": "apiKey", "in": "header", "name": "Authorization",
                "description": "The token from /v3/auth/authenticate."}},
        },
    });
    // The order must not depend on the features of serde_json.
    document.sort_all_objects();
    assert_current("docs/openapi.json", &format!("{document:#}\n"));
}

fn operation(method: Method, is_alias: bool, schemas: &mut Schemas) -> Value {
    let descriptor = descriptor(method);
    let (request, response) = (schemas.add(&descriptor.input()), schemas.add(&descriptor.output()));
    let service = descriptor.parent_service().name().to_owned();
    let responses = if method.kind() == method::Kind::Unary {
        json!({
            "200": {"description": "Success.", "content": content(response)},
            "default": {"$ref": "#/components/responses/Error"},
        })
    } else {
        let line = json!({"type": "object",
            "properties": {"result": response, "error": reference("Error")}});
        let text = "A stream with one such object on each line. An `error` ends it.";
        json!({
            "200": {"description": text, "content": content(line)},
            "default": {"$ref": "#/components/responses/StreamError"},
        })
    };
    let (_, needs) = permission(method);
    let mut operation = json!({
        "operationId": format!("{service}_{}{}", method.name(), if is_alias { "2" } else { "" }),
        "tags": [service],
        "summary": summary(method),
        "description":
            format!("{} With authentication enabled, it needs {needs}.", description(method)),
        "requestBody": {"required": true, "content": content(request)},
        "responses": responses,
    });
    if method.kind() == method::Kind::BidiStream {
        operation["requestBody"]["description"] = "One or more requests, one after another.".into();
    }
    if matches!(Policy::of(method).permission, Permission::Public | Permission::Login) {
        operation["security"] = json!([]);
    }
    operation
}

fn failure(schema: Value) -> Value {
    json!({
        "description": "An error. The HTTP status follows from its gRPC code.",
        "headers": {"quorate-reason": {"schema": {"type": "string"},
            "description": "A stable name for some errors, such as INVALID_TOKEN."}},
        "content": content(schema),
    })
}

fn content(schema: Value) -> Value {
    json!({"application/json": {"schema": schema}})
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn describe(mut schema: Value, text: &str) -> Value {
    if !text.is_empty() {
        // OpenAPI 3.0 ignores the siblings of `$ref`.
        if schema.get("$ref").is_some() {
            schema = json!({"allOf": [schema]});
        }
        schema["description"] = text.trim().into();
    }
    schema
}

/// The schemas of messages, by their full names.
#[derive(Default)]
struct Schemas(Map<String, Value>);

impl Schemas {
    /// Adds a message and those that it contains. Returns a reference to it.
    fn add(&mut self, message: &MessageDescriptor) -> Value {
        let (name, file) = (message.full_name(), message.parent_file());
        if !self.0.contains_key(name) {
            // A txn contains itself.
            self.0.insert(name.to_owned(), Value::Null);
            let properties = message.fields().map(|field| {
                (
                    field.name().to_owned(),
                    describe(self.field(&field), &comment(&file, field.path())),
                )
            });
            let schema = json!({"type": "object", "properties": properties.collect::<Map<_, _>>()});
            let mut text = comment(&file, message.path());
            for oneof in message.oneofs() {
                let names: Vec<_> = oneof.fields().map(|field| field.name().to_owned()).collect();
                if names.len() > 1 {
                    text += &format!(" Has at most one of: {}.", names.join(", "));
                }
            }
            self.0.insert(name.to_owned(), describe(schema, &text));
        }
        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        assert!(!field.is_map(), "{}: no JSON call has had a map so far", field.full_name());
        let schema = match field.kind() {
            Kind::Message(message) => self.add(&message),
            Kind::Enum(names) => {
                let (file, mut all, mut text) = (names.parent_file(), Vec::new(), String::new());
                for value in names.values() {
                    all.push(value.name().to_owned());
                    let comment = comment(&file, value.path());
                    if !comment.is_empty() {
                        text += &format!(" {}: {comment}", value.name());
                    }
                }
                let schema = json!({"type": "string", "enum": all});
                let text = comment(&file, names.path()) + &text;
                self.0.insert(names.full_name().to_owned(), describe(schema, &text));
                reference(names.full_name())
            }
            Kind::Bool => json!({"type": "boolean"}),
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Int32 => json!({"type": "integer", "format": "int32"}),
            Kind::Uint32 => json!({"type": "integer", "format": "int64", "minimum": 0}),
            Kind::Int64 => json!({"type": "string", "format": "int64"}),
            Kind::Uint64 => json!({"type": "string", "format": "uint64"}),
            other => panic!("{}: no field has had the type {other:?} so far", field.full_name()),
        };
        if field.is_list() { json!({"type": "array", "items": schema}) } else { schema }
    }
}
