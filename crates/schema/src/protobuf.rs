//! Protobuf. A body starts with the indexes that select its message type in the schema's file.

mod common_types;
mod text;

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use crate::schema::Source;
use crate::{Error, Text, json};

const ROOT_FILE: &str = "registered schema";

#[derive(Debug)]
pub(crate) struct ProtobufSchema {
    file: FileDescriptor,
    /// Indexes count the messages in the text. Those include the entry types of maps only if the text spells them out.
    declares_map_entries: bool,
}

impl ProtobufSchema {
    pub(crate) fn parse(source: Source) -> Result<Self, Error> {
        let declares_map_entries = source.text.contains("map_entry");
        let mut files = BTreeMap::from_iter(source.references);
        files.insert(ROOT_FILE.to_owned(), source.text);
        let mut compiler = Compiler::with_file_resolver(Files(files));
        let pool = compiler.open_file(ROOT_FILE).map_err(Error::schema)?.descriptor_pool();
        let mut file = pool.get_file_by_name(ROOT_FILE).expect("it was just compiled");
        // A file without messages stands for the one that it imports publicly.
        let imported = file.public_dependencies().next();
        if let Some(imported) = imported
            && file.messages().len() == 0
        {
            file = imported;
        }
        Ok(Self { file, declares_map_entries })
    }

    pub(crate) fn decode(&self, mut body: &[u8]) -> Result<Text, Error> {
        let descriptor =
            self.message_type(&mut body).ok_or_else(|| Error::data("they name no message type of it"))?;
        let message = DynamicMessage::decode(descriptor, body).map_err(Error::data)?;
        json::write("protobuf", &text::Message(&message))
    }

    /// Reads a count and that many indexes, all as zigzag varints. The count 0 selects the first message.
    fn message_type(&self, body: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next = || {
            prost::decode_length_delimiter(&mut *body)
                .ok()
                .filter(|number| number % 2 == 0)
                .map(|number| number / 2)
        };
        let count = next()?;
        let outermost = self.file.messages().nth(if count == 0 { 0 } else { next()? })?;
        let is_declared = |child: &MessageDescriptor| self.declares_map_entries || !child.is_map_entry();
        (1..count).try_fold(outermost, |parent, _| parent.child_messages().filter(is_declared).nth(next()?))
    }
}

/// The texts of a schema's files. An import never reads the disk.
struct Files(BTreeMap<String, String>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Ok(standard) = GoogleFileResolver::new().open_file(name) {
            return Ok(standard);
        }
        // A missing file may have declared only options. Otherwise the error names the missing type.
        let text = self.0.get(name).cloned().or_else(|| common_types::file(name)).unwrap_or_default();
        let mut file = File::from_source(name, &text)?.file_descriptor_proto().clone();
        // Custom options don't affect decoding, and registries accept some that are not declared.
        file.options = None;
        file.service.clear();
        file.extension.iter_mut().for_each(|field| field.options = None);
        let mut enums = Vec::from_iter(&mut file.enum_type);
        let mut messages = Vec::from_iter(&mut file.message_type);
        while let Some(message) = messages.pop() {
            message.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_standard));
            message.field.iter_mut().chain(&mut message.extension).for_each(|field| field.options = None);
            message.extension_range.iter_mut().for_each(|range| range.options = None);
            message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
            enums.extend(&mut message.enum_type);
            messages.extend(&mut message.nested_type);
        }
        for declared in enums {
            declared.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_standard));
            declared.value.iter_mut().for_each(|value| value.options = None);
        }
        Ok(File::from_file_descriptor_proto(file))
    }
}

fn is_standard(option: &prost_reflect::prost_types::UninterpretedOption) -> bool {
    option.aggregate_value.is_none() && option.name.iter().all(|part| !part.is_extension)
}
