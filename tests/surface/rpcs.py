"""The RPCs, messages and enums of `proto/`, from their descriptors."""

import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field


def entries(root: pathlib.Path) -> Iterator[str]:
    files = sorted(root.glob("proto/keyward/**/*.proto"))
    with tempfile.NamedTemporaryFile() as output:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{root / 'proto'}", f"-o{output.name}"]
        subprocess.run([*protoc, *files], check=True)
        descriptors = FileDescriptorSet.FromString(output.read())
    for file in descriptors.file:
        yield from types(file.package, file.message_type, file.enum_type)
        for service in file.service:
            for method in service.method:
                request = "stream " * method.client_streaming + method.input_type[1:]
                response = "stream " * method.server_streaming + method.output_type[1:]
                yield f"/{file.package}.{service.name}/{method.name}({request}) returns ({response})"


def types(scope: str, messages: list[DescriptorProto], enums: list[EnumDescriptorProto]) -> Iterator[str]:
    for enum in enums:
        yield from (f"{scope}.{enum.name}.{value.name} = {value.number}" for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        yield name
        yield from types(name, message.nested_type, message.enum_type)
        for field in message.field:
            label = "repeated " if field.label == Field.LABEL_REPEATED else ""
            if field.HasField("oneof_index"):
                label = "optional " if field.proto3_optional else f"oneof {message.oneof_decl[field.oneof_index].name} "
            kind = field.type_name[1:] or Field.Type.Name(field.type).removeprefix("TYPE_").lower()
            yield f"{name}.{field.name} = {field.number}: {label}{kind}"
