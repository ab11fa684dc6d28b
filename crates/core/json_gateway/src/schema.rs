//! The fields and types of messages, from the descriptors of the .proto files.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files = descriptor::FileSet::decode(proto::DESCRIPTORS);
    Schema::new(&files.expect("made from our own .proto files"))
});

#[derive(Debug)]
pub struct Schema {
    messages: Vec<MessageType>,
    enums: Vec<EnumType>,
    services: HashMap<String, Vec<MethodType>>,
}

#[derive(Debug)]
pub struct MessageType {
    /// Sorted by number.
    fields: Vec<Field>,
}

#[derive(Debug)]
pub struct Field {
    pub number: u32,
    /// The name in the .proto file.
    pub name: String,
    /// The name in lower camel case.
    pub json_name: String,
    pub kind: Kind,
    pub is_list: bool,
    /// The full name of the `oneof` that this field belongs to.
    pub oneof: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    Enum(EnumId),
    Message(MessageId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnumId(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId(usize);

/// Names and numbers.
#[derive(Debug)]
pub struct EnumType(Vec<(String, i32)>);

#[derive(Debug)]
pub struct MethodType {
    name: String,
    pub request: MessageId,
    pub response: MessageId,
    pub client_streaming: bool,
    pub server_streaming: bool,
}

/// Returns the method with this name, such as `Range` in service `etcdserverpb.KV`.
pub fn method(service: &str, name: &str) -> Option<&'static MethodType> {
    let methods = SCHEMA.services.get(service)?;
    methods.iter().find(|method| method.name == name)
}

impl Kind {
    /// Whether a list of them is encoded without a key for each.
    pub fn is_number(self) -> bool {
        !matches!(self, Kind::String | Kind::Bytes | Kind::Message(_))
    }
}

impl MessageId {
    pub fn get(self) -> &'static MessageType {
        &SCHEMA.messages[self.0]
    }
}

impl EnumId {
    pub fn get(self) -> &'static EnumType {
        &SCHEMA.enums[self.0]
    }
}

impl MessageType {
    /// Finds a field by either of its names.
    pub fn field_by_name(&self, name: &str) -> Option<&Field> {
        let by_json_name = self.fields.iter().find(|field| field.json_name == name);
        by_json_name.or_else(|| self.fields.iter().find(|field| field.name == name))
    }

    pub fn field_by_number(&self, number: u32) -> Option<&Field> {
        let position = self.fields.binary_search_by_key(&number, |field| field.number);
        position.ok().map(|position| &self.fields[position])
    }
}

impl EnumType {
    pub fn number(&self, name: &str) -> Option<i32> {
        let value = self.0.iter().find(|(known, _)| known == name);
        value.map(|(_, number)| *number)
    }

    pub fn name(&self, number: i32) -> Option<&str> {
        let value = self.0.iter().find(|(_, known)| *known == number);
        value.map(|(name, _)| name.as_str())
    }
}

/// Messages and enums by the full names that descriptors refer to, such as `.mvccpb.KeyValue`.
#[derive(Default)]
struct Types<'a> {
    messages: Vec<(String, &'a descriptor::MessageType)>,
    enums: Vec<(String, &'a descriptor::EnumType)>,
}

impl<'a> Types<'a> {
    fn new(files: &'a descriptor::FileSet) -> Self {
        let mut types = Types::default();
        for file in &files.file {
            types.add(&format!(".{}", file.package), &file.message_type, &file.enum_type);
        }
        types
    }

    fn add(
        &mut self,
        scope: &str,
        messages: &'a [descriptor::MessageType],
        enums: &'a [descriptor::EnumType],
    ) {
        let name = |name: &str| format!("{scope}.{name}");
        self.enums.extend(enums.iter().map(|it| (name(&it.name), it)));
        for message in messages {
            let name = name(&message.name);
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.push((name, message));
        }
    }

    fn message(&self, name: &str) -> Option<MessageId> {
        let position = self.messages.iter().position(|(known, _)| known == name);
        position.map(MessageId)
    }

    /// Returns `None` for types that no route has.
    fn kind(&self, field: &descriptor::Field) -> Option<Kind> {
        match field.r#type {
            3 => Some(Kind::Int64),
            4 => Some(Kind::Uint64),
            5 => Some(Kind::Int32),
            8 => Some(Kind::Bool),
            9 => Some(Kind::String),
            11 => self.message(&field.type_name).map(Kind::Message),
            12 => Some(Kind::Bytes),
            13 => Some(Kind::Uint32),
            14 => {
                let position = self.enums.iter().position(|(name, _)| *name == field.type_name);
                position.map(|position| Kind::Enum(EnumId(position)))
            }
            _ => None,
        }
    }

    fn message_type(&self, name: &str, message: &descriptor::MessageType) -> MessageType {
        const REPEATED: i32 = 3;
        let field = |field: &descriptor::Field| {
            let oneof = field
                .oneof_index
                .and_then(|index| message.oneof_decl.get(index as usize));
            Some(Field {
                number: field.number as u32,
                name: field.name.clone(),
                json_name: field.json_name.clone(),
                kind: self.kind(field)?,
                is_list: field.label == REPEATED,
                oneof: oneof.map(|oneof| format!("{}.{}", name.trim_start_matches('.'), oneof.name)),
            })
        };
        let mut fields: Vec<_> = message.field.iter().filter_map(field).collect();
        fields.sort_by_key(|field| field.number);
        MessageType { fields }
    }

    fn method(&self, method: &descriptor::Method) -> Option<MethodType> {
        Some(MethodType {
            name: method.name.clone(),
            request: self.message(&method.input_type)?,
            response: self.message(&method.output_type)?,
            client_streaming: method.client_streaming,
            server_streaming: method.server_streaming,
        })
    }
}

impl Schema {
    fn new(files: &descriptor::FileSet) -> Self {
        let types = Types::new(files);
        let services = files.file.iter().flat_map(|file| {
            let methods = |service: &descriptor::Service| {
                service
                    .method
                    .iter()
                    .filter_map(|method| types.method(method))
                    .collect()
            };
            let name = |service: &descriptor::Service| format!("{}.{}", file.package, service.name);
            file.service
                .iter()
                .map(move |service| (name(service), methods(service)))
        });
        let services = services.collect();
        let values = |it: &descriptor::EnumType| {
            it.value
                .iter()
                .map(|value| (value.name.clone(), value.number))
                .collect()
        };
        Schema {
            messages: types
                .messages
                .iter()
                .map(|(name, it)| types.message_type(name, it))
                .collect(),
            enums: types.enums.iter().map(|(_, it)| EnumType(values(it))).collect(),
            services,
        }
    }
}

/// What is needed of `google/protobuf/descriptor.proto`.
mod descriptor {
    use prost::Message;

    #[derive(Clone, PartialEq, Message)]
    pub struct FileSet {
        #[prost(message, repeated, tag = "1")]
        pub file: Vec<File>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct File {
        #[prost(string, tag = "2")]
        pub package: String,
        #[prost(message, repeated, tag = "4")]
        pub message_type: Vec<MessageType>,
        #[prost(message, repeated, tag = "5")]
        pub enum_type: Vec<EnumType>,
        #[prost(message, repeated, tag = "6")]
        pub service: Vec<Service>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MessageType {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(message, repeated, tag = "2")]
        pub field: Vec<Field>,
        #[prost(message, repeated, tag = "3")]
        pub nested_type: Vec<MessageType>,
        #[prost(message, repeated, tag = "4")]
        pub enum_type: Vec<EnumType>,
        #[prost(message, repeated, tag = "8")]
        pub oneof_decl: Vec<Oneof>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Field {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(int32, tag = "3")]
        pub number: i32,
        #[prost(int32, tag = "4")]
        pub label: i32,
        #[prost(int32, tag = "5")]
        pub r#type: i32,
        #[prost(string, tag = "6")]
        pub type_name: String,
        #[prost(int32, optional, tag = "9")]
        pub oneof_index: Option<i32>,
        #[prost(string, tag = "10")]
        pub json_name: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Oneof {
        #[prost(string, tag = "1")]
        pub name: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct EnumType {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(message, repeated, tag = "2")]
        pub value: Vec<EnumValue>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct EnumValue {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(int32, tag = "2")]
        pub number: i32,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Service {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(message, repeated, tag = "2")]
        pub method: Vec<Method>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Method {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub input_type: String,
        #[prost(string, tag = "3")]
        pub output_type: String,
        #[prost(bool, tag = "5")]
        pub client_streaming: bool,
        #[prost(bool, tag = "6")]
        pub server_streaming: bool,
    }
}
