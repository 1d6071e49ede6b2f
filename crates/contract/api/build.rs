//! Generates the operations of the key service from two sources. `proto/keyward/v1/kms.proto`
//! declares the messages of each operation and who may call it. AWS's service model has the
//! constraints on the members of requests, and `own_members.json` those for objects and their clients.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use heck::{ToLowerCamelCase, ToSnakeCase, ToUpperCamelCase};
use protox::prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, ExtensionDescriptor, FieldDescriptor, Kind,
    MessageDescriptor, MethodDescriptor, ReflectMessage, Value,
};
use serde_json::Value as Json;

const KEY_SERVICE: &str = "kms.proto";
/// The message type of dates.
const DATE: &str = "google.protobuf.Timestamp";
/// The minimum and maximum of members for which AWS KMS accepts fewer values than its model says.
const NARROWER_BOUNDS: [(&str, i64, i64); 1] = [("pendingWindowInDays", 7, 30)];
/// Replaces AWS's pattern, which needs three labels. A service here can be `backup.example`.
const SERVICE_PATTERN: &str = r"^[A-Za-z0-9\-]+(\.[A-Za-z0-9\-]+)+$";
/// Replaces AWS's pattern, which allows no port.
const PROXY_ENDPOINT_PATTERN: &str = "^https://[a-zA-Z0-9.-]+(:[0-9]{1,5})?$";
/// The only nested message with secrets. `member.rs` validates, wipes and prints it.
const CREDENTIAL: &str = "XksProxyAuthenticationCredentialType";
/// Members that are absent if they are empty, because a service can take their place.
const REPLACEABLE: [&str; 2] = ["GranteePrincipal", "RetiringPrincipal"];

fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let (proto, model) =
        (directory.join("../../../proto"), directory.join("aws/kms-2014-11-01.json"));
    println!("cargo:rerun-if-changed={}", proto.display());
    println!("cargo:rerun-if-changed={}", model.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(proto.join("keyward/v1"))? {
        files.push(Path::new("keyward/v1").join(entry?.file_name()));
    }
    files.sort();
    let mut compiler = protox::Compiler::new([&proto])?;
    compiler.include_imports(true).open_files(&files)?;
    let generator = Generator {
        aws: serde_json::from_str(&fs::read_to_string(model)?)?,
        own: serde_json::from_str(include_str!("own_members.json"))?,
        declaration: compiler
            .descriptor_pool()
            .get_extension_by_name("keyward.options.rpc")
            .ok_or("keyward/options.proto declares no option 'rpc'")?,
        pool: compiler.descriptor_pool(),
    };
    let operations = generator.operations()?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("operations.rs"), generator.generate(&operations)?)?;

    fs::write(out.join("subjects.rs"), generator.subjects()?)?;

    let mut descriptors = compiler.file_descriptor_set();
    descriptors
        .file
        .retain(|file| file.package() != "keyward.v1" || file.name().ends_with(KEY_SERVICE));
    let with_secret = operations.iter().flat_map(|operation| {
        let messages = [&operation.input, &operation.output].into_iter();
        messages.filter(|message| generator.has_secret(operation, message))
    });
    let with_secret = with_secret.map(MessageDescriptor::name).chain([CREDENTIAL]);
    let with_secret: Vec<String> = with_secret.map(|name| format!(".keyward.v1.{name}")).collect();
    let mut messages = prost_build::Config::new();
    // Maps are BTreeMaps: an iteration order that differs between runs would break simulation.
    // `Generator::debug` implements `Debug` for the messages with secrets.
    messages.btree_map(["."]).skip_debug(with_secret);
    messages.compile_fds(descriptors)?;
    Ok(())
}

struct Generator {
    /// AWS's service model.
    aws: Json,
    /// The shapes of the members of Keyward's own operations, by their names.
    own: Json,
    /// The option `rpc` of `keyward/options.proto`.
    declaration: ExtensionDescriptor,
    pool: DescriptorPool,
}

struct Operation {
    name: String,
    /// The value of the option `rpc`.
    rpc: DynamicMessage,
    input: MessageDescriptor,
    output: MessageDescriptor,
}

impl Operation {
    fn text(&self, field: &str) -> String {
        let value = self.rpc.get_field_by_name(field);
        value.and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
    }

    fn flag(&self, field: &str) -> bool {
        self.rpc.get_field_by_name(field).and_then(|value| value.as_bool()).unwrap_or_default()
    }

    /// Returns the Region version that added the operation, or 0.
    fn since(&self) -> i32 {
        self.rpc.get_field_by_name("since").and_then(|value| value.as_i32()).unwrap_or_default()
    }

    /// Returns whether the operation is cryptographic. Such calls are frequent, so the generated
    /// code boxes neither their responses nor their futures.
    fn is_cryptographic(&self) -> bool {
        enum_values(&self.rpc, "access") == ["KeyUser"]
    }
}

/// Returns the names of an enum field's values, as Rust writes them. There is one name unless the
/// field is repeated.
fn enum_values(message: &DynamicMessage, field: &str) -> Vec<String> {
    let descriptor = message.descriptor().get_field_by_name(field).expect("a field of the option");
    let Kind::Enum(of) = descriptor.kind() else { panic!("{field} is no enum") };
    let name = |value: &Value| {
        let number = value.as_enum_number().expect("an enum value");
        of.get_value(number).expect("a declared value").name().to_upper_camel_case()
    };
    match &*message.get_field(&descriptor) {
        Value::List(values) => values.iter().map(name).collect(),
        value => vec![name(value)],
    }
}

impl Generator {
    /// Returns the value of a method's option `rpc`.
    fn rpc(&self, method: &MethodDescriptor) -> Result<DynamicMessage, String> {
        let options = method.options();
        if !options.has_extension(&self.declaration) {
            return Err(format!("{} does not declare who may call it", method.full_name()));
        }
        let rpc = options.get_extension(&self.declaration);
        Ok(rpc.as_message().expect("the option is a message").clone())
    }

    fn subjects(&self) -> Result<String, Box<dyn Error>> {
        let all = self.pool.get_enum_by_name("keyward.options.Rpc.Subject").ok_or("no Subject")?;
        let names: String =
            all.values().skip(1).map(|it| it.name().to_upper_camel_case() + ",").collect();
        Ok(format!(
            "/// What an RPC changes. It is `Unguarded` if no rule can guard it.
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub enum Subject {{ {names} Unguarded }}"
        ))
    }

    /// Returns the operations of the key service, sorted by number.
    fn operations(&self) -> Result<Vec<Operation>, Box<dyn Error>> {
        let service =
            self.pool.get_service_by_name("keyward.v1.KeyService").ok_or("no KeyService")?;
        let mut by_number = BTreeMap::new();
        for method in service.methods() {
            let (rpc, name) = (self.rpc(&method)?, method.name().to_owned());
            let number = rpc.get_field_by_name("number").and_then(|number| number.as_i32());
            let operation = Operation { name, rpc, input: method.input(), output: method.output() };
            if let Some(other) = by_number.insert(number.unwrap_or_default(), operation) {
                return Err(format!("{} has the number of another operation", other.name).into());
            }
        }
        if by_number.keys().copied().ne(1..=i32::try_from(by_number.len())?) {
            return Err("the operations must be numbered from 1 on, without gaps".into());
        }
        Ok(by_number.into_values().collect())
    }

    /// Returns AWS's shape of a member, if AWS has the member. `side` is `input` or `output`.
    fn shape(&self, operation: &Operation, side: &str, member: &str) -> Option<&Json> {
        if operation.since() > 0 && self.aws["operations"][&operation.name].is_null() {
            return self.own.get(member);
        }
        let message = self.aws["operations"][&operation.name][side]["shape"].as_str()?;
        self.member_shape(message, member)
    }

    /// Returns AWS's shape of a member of a message, if AWS has both.
    fn member_shape(&self, message: &str, member: &str) -> Option<&Json> {
        let shape = self.aws["shapes"][message]["members"][member]["shape"].as_str()?;
        Some(&self.aws["shapes"][shape])
    }

    /// Returns the members that AWS requires in the request of an operation.
    fn required(&self, operation: &Operation) -> Vec<&str> {
        let input = self.aws["operations"][&operation.name]["input"]["shape"].as_str();
        let required = input.and_then(|input| self.aws["shapes"][input]["required"].as_array());
        required.into_iter().flatten().filter_map(Json::as_str).collect()
    }

    fn is_secret(
        &self,
        operation: &Operation,
        message: &MessageDescriptor,
        field: &FieldDescriptor,
    ) -> bool {
        let side = if *message == operation.input { "input" } else { "output" };
        let shape = self.shape(operation, side, field.name());
        shape.is_some_and(|shape| self.is_sensitive(shape))
    }

    /// Returns whether a shape is secret. A structure is if all its members are.
    fn is_sensitive(&self, shape: &Json) -> bool {
        let is_secret = |member: &Json| {
            member["shape"].as_str().is_some_and(|it| self.aws["shapes"][it]["sensitive"] == true)
        };
        shape["sensitive"] == true
            || shape["members"].as_object().is_some_and(|members| members.values().all(is_secret))
    }

    fn has_secret(&self, operation: &Operation, message: &MessageDescriptor) -> bool {
        message.fields().any(|field| self.is_secret(operation, message, &field))
    }

    fn generate(&self, operations: &[Operation]) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        self.rpcs(&mut out)?;
        let names: Vec<_> =
            self.aws["operations"].as_object().ok_or("no operations")?.keys().collect();
        writeln!(out, "/// All operations of AWS KMS.")?;
        writeln!(out, "pub const AWS_OPERATIONS: [&str; {}] = {names:?};", names.len())?;
        let concat = |line: &dyn Fn(&Operation) -> String| -> String {
            operations.iter().map(line).collect()
        };
        let concat_arms = |value: &dyn Fn(&Operation) -> String| {
            concat(&|o| format!("Self::{} => {},\n", o.name, value(o)))
        };
        let response_type = |o: &Operation| match o.is_cryptographic() {
            true => o.output.name().to_owned(),
            false => format!("Box<{}>", o.output.name()),
        };
        write!(
            out,
            "
            /// An operation of the key service, by AWS's name.
            #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
            #[allow(missing_docs)]
            pub enum Operation {{ {names} }}

            impl Operation {{
                /// All operations.
                pub const ALL: &[Self] = &[{all_names}];

                /// Returns what the operation's RPC declares.
                #[must_use]
                pub const fn rpc(self) -> &'static Rpc {{ match self {{ {rpcs} }} }}

                /// Returns the Region version that added the operation. Zero if all have it.
                #[must_use]
                pub const fn since(self) -> u8 {{ match self {{ {since} }} }}

                /// Returns the quota that calls of the operation count against.
                #[must_use]
                pub const fn quota(self) -> QuotaPool {{ match self {{ {quotas} }} }}

                /// Returns the key states that allow the operation. If the slice is empty, all
                /// states do.
                #[must_use]
                pub const fn states(self) -> &'static [KeyState] {{ match self {{ {states} }} }}

                /// Returns the key usage that the operation needs.
                #[must_use]
                pub const fn usage(self) -> Option<KeyUsage> {{ match self {{ {usages} }} }}

                /// Returns the action in policies, for example `kms:Encrypt`.
                #[must_use]
                pub const fn action(self) -> &'static str {{ match self {{ {actions} }} }}

                /// Returns whether another account than the key's can be allowed the operation.
                #[must_use]
                pub const fn works_across_accounts(self) -> bool {{ match self {{ {cross_account} }} }}

                /// Returns whether the operation's request names a key or has a ciphertext.
                #[must_use]
                pub const fn has_key(self) -> bool {{ match self {{ {has_key} }} }}

                /// Returns the members that a request must have.
                pub(crate) const fn required(self) -> &'static [&'static str] {{
                    match self {{ {required} }}
                }}
            }}

            /// The request of an operation. Its secret members are wiped when it is dropped.
            #[derive(Clone, Debug)]
            #[allow(missing_docs)]
            pub enum Request {{ {requests} }}

            impl Request {{
                /// Returns the operation that is requested.
                #[must_use]
                pub const fn operation(&self) -> Operation {{ match self {{ {operation_of} }} }}

                /// Decodes the request of an operation.
                pub fn decode(operation: Operation, message: impl Buf) -> Result<Self, DecodeError> {{
                    Ok(match operation {{ {decode} }})
                }}

                /// Reads the request of an operation from a JSON object.
                pub(crate) fn from_json(
                    operation: Operation,
                    object: &JsonObject<'_>,
                ) -> Result<Self, KmsError> {{
                    Ok(match operation {{ {from_json} }})
                }}

                /// Calls `visit` with each member.
                pub fn visit<'a>(&'a self, visit: &mut dyn FnMut(&'static Member, Value<'a>)) {{
                    match self {{ {visit} }}
                }}

                /// Returns the member that names the key.
                #[must_use]
                pub fn key(&self) -> Option<KeyName<'_>> {{
                    match self {{ {keys} _ => None }}
                }}

                /// Returns the ciphertext in the request, and the key that the request names for
                /// it. The operation uses the ciphertext's key too.
                #[must_use]
                pub fn ciphertext(&self) -> Option<(&[u8], Option<KeyName<'_>>)> {{
                    match self {{ {ciphertexts} _ => None }}
                }}
            }}

            impl Drop for Request {{
                fn drop(&mut self) {{ match self {{ {wipe_requests} _ => {{}} }} }}
            }}

            /// The response to an operation. Its secret members are wiped when it is dropped.
            #[derive(Debug)]
            #[allow(missing_docs)]
            pub enum Response {{ {responses} }}

            impl Response {{
                /// Returns the ARNs of the keys that a cryptographic operation has used.
                #[must_use]
                pub fn used_keys(&self) -> [Option<&str>; 2] {{
                    match self {{ {used_keys} _ => [None, None] }}
                }}

                /// Returns the id of the key material that the response names.
                #[must_use]
                pub fn used_material(&self) -> Option<&str> {{
                    let ids: [Option<&str>; 2] = match self {{ {used_materials} _ => return None }};
                    ids[0].filter(|id| !id.is_empty())
                }}

                /// Appends the encoded message to `out`, which must have room for it.
                pub fn encode_raw(&self, out: &mut impl BufMut) {{ match self {{ {encode} }} }}

                /// Returns the length of the encoded message, in bytes.
                #[must_use]
                pub fn encoded_len(&self) -> usize {{ match self {{ {encoded_len} }} }}

                /// Appends the message to `out` as a JSON object. As in AWS KMS, the response of an
                /// operation without output is empty.
                pub(crate) fn write_json(&self, out: &mut Vec<u8>) {{ match self {{ {write_json} }} }}
            }}

            impl Drop for Response {{
                fn drop(&mut self) {{ match self {{ {wipe_responses} _ => {{}} }} }}
            }}

            /// Calls the method of `$service` that has the operation's name, and returns its
            /// response. Only the futures of cryptographic operations are not boxed. Every call
            /// needs as much memory as the largest future that is not boxed.
            #[macro_export]
            macro_rules! dispatch {{
                ($service:expr, $context:expr, $request:expr) => {{
                    match $request {{ {dispatch} }}
                }};
            }}
            ",
            names = concat(&|o| match o.since() {
                0 => format!("{},", o.name),
                since => format!(
                    "#[serde(with = \"keyward_model::schema::LaterVariant::<{since}>\")] {},",
                    o.name
                ),
            }),
            since = concat_arms(&|o| o.since().to_string()),
            all_names = concat(&|o| format!("Self::{},", o.name)),
            rpcs = concat_arms(&|o| format!("&RPCS[{}]", self.rpc_index("KeyService", &o.name))),
            quotas = concat_arms(&|o| format!("QuotaPool::{}", enum_values(&o.rpc, "quota")[0].replace("Separate", "Own"))),
            states = concat_arms(&|o| {
                let states = enum_values(&o.rpc, "states");
                let states: String = states.iter().map(|s| format!("KeyState::{s},")).collect();
                format!("&[{states}]")
            }),
            usages = concat_arms(&|o| match enum_values(&o.rpc, "usage")[0].as_str() {
                "AnyUsage" => "None".to_owned(),
                usage => format!("Some(KeyUsage::{usage})"),
            }),
            actions = concat_arms(&|o| format!("\"kms:{}\"", o.name)),
            cross_account = concat_arms(&|o| o.flag("cross_account").to_string()),
            has_key = concat_arms(&|o| (!o.text("key").is_empty() || !o.text("ciphertext").is_empty()).to_string()),
            required = concat_arms(&|o| format!("&{:?}", self.required(o))),
            used_keys = concat(&|o| match o.is_cryptographic() {
                true => response_members(o, ["SourceKeyId", "KeyId"]),
                false => String::new(),
            }),
            used_materials = concat(&|o| {
                response_members(o, ["KeyMaterialId", "DestinationKeyMaterialId"])
            }),
            requests = concat(&|o| format!("{}({}),", o.name, o.input.name())),
            operation_of = concat(&|o| format!("Self::{0}(_) => Operation::{0},\n", o.name)),
            decode = concat(&|o| {
                format!("Operation::{0} => Self::{0}({1}::decode(message)?),\n", o.name, o.input.name())
            }),
            from_json = concat(&|o| {
                format!("Operation::{0} => Self::{0}({1}::from_json(object)?),\n", o.name, o.input.name())
            }),
            visit = concat(&|o| self.visit(o)),
            keys = concat(&|o| key(o, "key", o.flag("alias")).map_or_else(String::new, |key| {
                format!("Self::{}(r) => {key},\n", o.name)
            })),
            ciphertexts = concat(&|o| match o.text("ciphertext").to_snake_case() {
                none if none.is_empty() => none,
                field => {
                    let named = key(o, "ciphertext_key", true).unwrap_or_else(|| "None".to_owned());
                    format!("Self::{}(r) => Some((&r.{field}, {named})),\n", o.name)
                }
            }),
            wipe_requests = concat(&|o| self.wipe(o, &o.input)),
            responses = concat(&|o| format!("{}({}),", o.name, response_type(o))),
            encode = concat(&|o| format!("Self::{}(r) => r.encode_raw(out),\n", o.name)),
            encoded_len = concat(&|o| format!("Self::{}(r) => r.encoded_len(),\n", o.name)),
            write_json = concat(&|o| match o.output.fields().len() {
                0 if self.aws["operations"][&o.name]["output"].is_object() => {
                    format!("Self::{}(_) => out.extend_from_slice(b\"{{}}\"),\n", o.name)
                }
                0 => format!("Self::{}(_) => {{}}\n", o.name),
                _ => format!("Self::{}(r) => r.write_json(out),\n", o.name),
            }),
            wipe_responses = concat(&|o| self.wipe(o, &o.output)),
            dispatch = concat(&|o| {
                let call = format!("$service.{}($context, r)", o.name.to_snake_case());
                let call = if o.is_cryptographic() { call } else { format!("Box::pin({call})") };
                format!("$crate::Request::{}(r) => {call}.await.map($crate::Response::from),\n", o.name)
            }),
        )?;
        for operation in operations {
            self.conversions(&mut out, operation)?;
            for message in [&operation.input, &operation.output] {
                self.debug(&mut out, operation, message)?;
            }
            self.members(&mut out, operation)?;
        }
        for message in with_nested(operations.iter().map(|operation| &operation.input)) {
            from_json(&mut out, &message)?;
        }
        for message in with_nested(operations.iter().map(|operation| &operation.output)) {
            self.to_json(&mut out, &message)?;
        }
        for (name, shape) in [("TAG_KEY", "TagKeyType"), ("TAG_VALUE", "TagValueType")] {
            let member = self.member("", Some(&self.aws["shapes"][shape]));
            writeln!(out, "pub(crate) static {name}: Member = {member};")?;
        }
        let member = self
            .member("constraints.sourceArn", self.member_shape("GrantConstraints", "SourceArn"));
        writeln!(out, "pub(crate) static SOURCE_ARN: Member = {member};")?;
        for field in ["AccessKeyId", "RawSecretAccessKey"] {
            let path = format!("xksProxyAuthenticationCredential.{}", field.to_lower_camel_case());
            let member = self.member(&path, self.member_shape(CREDENTIAL, field));
            let name = field.to_snake_case().to_uppercase();
            writeln!(out, "pub(crate) static {name}: Member = {member};")?;
        }
        Ok(out)
    }

    /// Generates the table of all RPCs, and the function that finds an RPC by its path.
    fn rpcs(&self, out: &mut String) -> Result<(), Box<dyn Error>> {
        let (mut rpcs, mut paths, mut count) = (String::new(), String::new(), 0);
        for service in self.pool.services() {
            for method in service.methods() {
                let rpc = self.rpc(&method)?;
                let flag = |field: &str| {
                    rpc.get_field_by_name(field)
                        .and_then(|value| value.as_bool())
                        .unwrap_or_default()
                };
                // A call that only reads has nothing to declare.
                let declared = |field: &str, is_needed: bool, of_reads: &str| {
                    let mut values = enum_values(&rpc, field);
                    values.retain(|value| !value.starts_with("Undeclared"));
                    match (is_needed, values.is_empty()) {
                        (true, true) => {
                            return Err(format!("{} must declare `{field}`", method.name()));
                        }
                        (false, false) => {
                            return Err(format!("`{field}` has no effect on {}", method.name()));
                        }
                        (false, true) => values.push(of_reads.to_owned()),
                        (true, false) => {}
                    }
                    let of = field.to_upper_camel_case();
                    Ok(values.iter().map(|value| format!("{of}::{value},")).collect::<String>())
                };
                let can_be_guarded = enum_values(&rpc, "approval").iter().any(|it| it != "Never");
                let is_of_nodes =
                    matches!(&*enum_values(&rpc, "access")[0], "Node" | "LinkedRegion");
                if flag("changes") == flag("read_only") && !is_of_nodes {
                    Err(format!("{} must declare `changes` or `read_only`", method.name()))?;
                }
                if service.name() == "KeyService" && enum_values(&rpc, "quota")[0] == "Own" {
                    Err(format!("{} must declare `quota`", method.name()))?;
                }
                writeln!(
                    rpcs,
                    "Rpc {{ service: {:?}, name: {:?}, access: Access::{}, changes: {}, without_lease: {}, backup: {}, polled: {}, approval: &[{}], subject: {} rehearsal: {} reach: {} }},",
                    service.name(),
                    method.name(),
                    enum_values(&rpc, "access")[0],
                    flag("changes"),
                    flag("without_lease"),
                    flag("backup"),
                    flag("polled"),
                    declared("approval", flag("changes"), "Never")?,
                    declared("subject", can_be_guarded, "Unguarded")?,
                    declared("rehearsal", flag("changes") || flag("backup"), "Served")?,
                    declared("reach", service.name() == "KeyService", "AllLinks")?,
                )?;
                writeln!(paths, "\"/{}/{}\" => {count},", service.full_name(), method.name())?;
                count += 1;
            }
        }
        write!(
            out,
            "
            /// Every RPC of every service.
            pub static RPCS: [Rpc; {count}] = [{rpcs}];

            pub(crate) fn rpc_at(path: &str) -> Option<&'static Rpc> {{
                Some(&RPCS[match path {{ {paths} _ => return None }}])
            }}
            "
        )?;
        Ok(())
    }

    fn rpc_index(&self, service: &str, name: &str) -> usize {
        let methods =
            self.pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
        let mut methods = methods
            .map(|method| method.parent_service().name() == service && method.name() == name);
        methods.position(|found| found).expect("a method of the service")
    }

    /// Generates the match arm of `Request::visit` for an operation.
    fn visit(&self, operation: &Operation) -> String {
        let statics = members_name(operation);
        let members = operation.input.fields().enumerate().map(|(index, field)| {
            let name = field.name().to_snake_case();
            let optional = field.supports_presence();
            let value = match (field.kind(), field.cardinality()) {
                _ if field.is_map() => format!("Value::Map(&r.{name})"),
                (Kind::String, Cardinality::Repeated) => format!("Value::Texts(&r.{name})"),
                (Kind::Message(_), Cardinality::Repeated) => format!("Value::Tags(&r.{name})"),
                (Kind::String, _) if optional => {
                    format!("r.{name}.as_deref().map_or(Value::Absent, Value::Text)")
                }
                (Kind::String, _) if REPLACEABLE.contains(&field.name()) => {
                    format!("if r.{name}.is_empty() {{ Value::Absent }} else {{ Value::Text(&r.{name}) }}")
                }
                (Kind::String, _) => format!("Value::Text(&r.{name})"),
                (Kind::Bytes, _) if !self.required(operation).contains(&field.name()) => {
                    format!("if r.{name}.is_empty() {{ Value::Absent }} else {{ Value::Bytes(&r.{name}) }}")
                }
                (Kind::Bytes, _) => format!("Value::Bytes(&r.{name})"),
                (Kind::Message(date), _) if date.full_name() == DATE => {
                    format!("r.{name}.as_ref().map(crate::time).map_or(Value::Absent, Value::Date)")
                }
                (Kind::Message(message), _) if message.name() == CREDENTIAL => {
                    format!("r.{name}.as_ref().map_or(Value::Absent, Value::Credential)")
                }
                (Kind::Message(_), _) => {
                    format!("r.{name}.as_ref().map_or(Value::Absent, Value::Constraints)")
                }
                (Kind::Bool, _) if optional => {
                    format!("r.{name}.map_or(Value::Absent, Value::Flag)")
                }
                (Kind::Bool, _) => format!("Value::Flag(r.{name})"),
                (Kind::Int32, _) => {
                    format!("r.{name}.map_or(Value::Absent, |n| Value::Number(n.into()))")
                }
                (kind, _) => panic!("no request has members of type {kind:?} yet"),
            };
            format!("visit(&{statics}[{index}], {value});\n")
        });
        let members: String = members.collect();
        let r = if members.is_empty() { "_" } else { "r" };
        format!("Self::{}({r}) => {{ {members} }}\n", operation.name)
    }

    /// Generates the table of a request's members and their constraints.
    fn members(&self, out: &mut String, operation: &Operation) -> Result<(), Box<dyn Error>> {
        let members = operation.input.fields().map(|field| {
            let shape = self.shape(operation, "input", field.name());
            self.member(&field.name().to_lower_camel_case(), shape) + ","
        });
        let (members, count): (String, _) = (members.collect(), operation.input.fields().len());
        writeln!(out, "static {}: [Member; {count}] = [{members}];", members_name(operation))?;
        Ok(())
    }

    fn member(&self, name: &str, shape: Option<&Json>) -> String {
        let none = Json::Null;
        let shape = shape.unwrap_or(&none);
        let narrower = NARROWER_BOUNDS.into_iter().find(|(narrower, ..)| *narrower == name);
        let (min, max) = match narrower {
            Some((_, min, max)) => (Some(min), Some(max)),
            None => (shape["min"].as_i64(), shape["max"].as_i64()),
        };
        let bounds = match (min, max) {
            (None, None) => "None".to_owned(),
            (min, max) => format!("Some(({}, {}))", min.unwrap_or(0), max.unwrap_or(i64::MAX)),
        };
        let values = shape["enum"].as_array().map(Vec::as_slice).unwrap_or_default();
        let values: String = values.iter().map(|value| format!("{value},")).collect();
        let pattern = shape["pattern"]
            .as_str()
            .map(|text| match name {
                "xksProxyUriEndpoint" => PROXY_ENDPOINT_PATTERN,
                _ if name.ends_with("ServicePrincipal") => SERVICE_PATTERN,
                _ => text,
            })
            .map_or_else(|| "None".to_owned(), |text| format!("Some(Pattern::new({text:?}))"));
        let items = shape["member"]["shape"].as_str().map(|item| &self.aws["shapes"][item]);
        let items = items.filter(|item| item["type"] == "string").map_or_else(
            || "None".to_owned(),
            |item| format!("Some(&{})", self.member("", Some(item))),
        );
        let secret = self.is_sensitive(shape);
        format!(
            "Member {{ name: {name:?}, secret: {secret}, bounds: {bounds}, values: &[{values}], \
             pattern: {pattern}, items: {items} }}"
        )
    }

    /// Generates the match arm that wipes the secret members of a message. Empty if there are none.
    fn wipe(&self, operation: &Operation, message: &MessageDescriptor) -> String {
        let secrets = message.fields().filter(|field| self.is_secret(operation, message, field));
        let wipe = secrets.map(|field| {
            let name = field.name().to_snake_case();
            // `zeroize` wipes the elements of a vector one by one, and its spare capacity at once.
            match field.kind() == Kind::Bytes && !field.supports_presence() && !field.is_list() {
                true => format!("r.{name}.clear(); r.{name}.zeroize();"),
                false => format!("r.{name}.zeroize();"),
            }
        });
        let wipe: String = wipe.collect();
        match wipe.is_empty() {
            true => wipe,
            false => format!("Self::{}(r) => {{ {wipe} }}\n", operation.name),
        }
    }

    /// Generates `ToJson` for a message in responses.
    fn to_json(&self, out: &mut String, message: &MessageDescriptor) -> Result<(), Box<dyn Error>> {
        let members = message.fields().map(|field| {
            let (name, value) = (field.name(), format!("self.{}", field.name().to_snake_case()));
            let write = match field.kind() {
                _ if field.is_map() => "write_value",
                Kind::Bytes => "write_blob",
                Kind::Message(date) if date.full_name() == DATE => "write_date",
                Kind::Message(_) if field.is_list() => "write_messages",
                Kind::Message(_) => "write_message",
                _ => "write_value",
            };
            if field.supports_presence() {
                format!(
                    "if let Some(value) = &{value} {{ json::{write}(out, {name:?}, value); }}\n"
                )
            } else if field.is_map() || self.omits_empty(message, &field) {
                format!("if !{value}.is_empty() {{ json::{write}(out, {name:?}, &{value}); }}\n")
            } else {
                format!("json::{write}(out, {name:?}, &{value});\n")
            }
        });
        let (name, members): (_, String) = (message.name(), members.collect());
        write!(
            out,
            "
            impl ToJson for {name} {{
                fn write_members(&self, out: &mut Vec<u8>) {{ {members} }}
            }}
            "
        )?;
        Ok(())
    }

    /// Returns whether AWS omits a member of a response if its value is empty.
    fn omits_empty(&self, message: &MessageDescriptor, field: &FieldDescriptor) -> bool {
        if field.is_list() {
            // A key has a list of algorithms for its usage. The lists for other usages are empty.
            return field.name().ends_with("Algorithms")
                || matches!(field.name(), "ReplicaTags" | "NotCovered");
        }
        // AWS's model allows no empty value. So an empty one means that there is none.
        let shape = self.member_shape(message.name(), field.name());
        matches!(field.kind(), Kind::String | Kind::Bytes)
            && shape.is_some_and(|shape| shape["min"].as_i64() > Some(0))
    }

    fn conversions(&self, out: &mut String, operation: &Operation) -> Result<(), Box<dyn Error>> {
        let (name, request, response) =
            (&operation.name, operation.input.name(), operation.output.name());
        let (boxed, unboxed) = match operation.is_cryptographic() {
            true => ("response", "response"),
            false => ("Box::new(response)", "&mut **response"),
        };
        write!(
            out,
            "
            impl From<{request}> for Request {{
                fn from(request: {request}) -> Self {{ Self::{name}(request) }}
            }}

            impl From<{response}> for Response {{
                fn from(response: {response}) -> Self {{ Self::{name}({boxed}) }}
            }}

            impl TryFrom<Response> for {response} {{
                type Error = WrongResponse;

                fn try_from(mut response: Response) -> Result<Self, WrongResponse> {{
                    match &mut response {{
                        Response::{name}(response) => Ok(std::mem::take({unboxed})),
                        _ => Err(WrongResponse),
                    }}
                }}
            }}
            "
        )?;
        Ok(())
    }

    /// Generates `Debug` for a message with secret members. Its output has all other members.
    fn debug(
        &self,
        out: &mut String,
        operation: &Operation,
        message: &MessageDescriptor,
    ) -> Result<(), Box<dyn Error>> {
        if !self.has_secret(operation, message) {
            return Ok(());
        }
        let fields = message.fields().map(|field| {
            let name = field.name().to_snake_case();
            match self.is_secret(operation, message, &field) {
                true => format!(".field({name:?}, &Secret)"),
                false => format!(".field({name:?}, &self.{name})"),
            }
        });
        let (name, fields): (_, String) = (message.name(), fields.collect());
        write!(
            out,
            "
            impl fmt::Debug for {name} {{
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {{
                    f.debug_struct({name:?}){fields}.finish()
                }}
            }}
            "
        )?;
        Ok(())
    }
}

/// Returns messages and the messages in their fields, each once. Messages without fields and dates
/// are omitted.
fn with_nested<'a>(
    messages: impl Iterator<Item = &'a MessageDescriptor>,
) -> impl Iterator<Item = MessageDescriptor> {
    let (mut found, mut rest) = (BTreeMap::new(), messages.cloned().collect::<Vec<_>>());
    while let Some(message) = rest.pop() {
        rest.extend(message.fields().filter_map(|field| match field.kind() {
            Kind::Message(nested) if !field.is_map() && nested.full_name() != DATE => Some(nested),
            _ => None,
        }));
        if message.fields().len() > 0 {
            found.insert(message.full_name().to_owned(), message);
        }
    }
    found.into_values()
}

/// Generates `FromJson` for a message in requests.
fn from_json(out: &mut String, message: &MessageDescriptor) -> Result<(), Box<dyn Error>> {
    let members = message.fields().map(|field| {
        let name = field.name();
        let read = match (field.kind(), field.cardinality()) {
            _ if field.is_map() => format!("strings({name:?})"),
            (Kind::Message(_), Cardinality::Repeated) => format!("messages({name:?})"),
            (Kind::String, Cardinality::Repeated) => {
                format!("value({name:?}, \"a list of strings\")")
            }
            (Kind::String, _) => format!("value({name:?}, \"a string\")"),
            (Kind::Bytes, _) => format!("blob({name:?})"),
            (Kind::Message(date), _) if date.full_name() == DATE => format!("date({name:?})"),
            (Kind::Message(_), _) => format!("message({name:?})"),
            (Kind::Bool, _) => format!("value({name:?}, \"true or false\")"),
            (Kind::Int32, _) => format!("value({name:?}, \"a whole number\")"),
            (kind, _) => panic!("no request has members of type {kind:?} yet"),
        };
        format!("{}: object.{read}?,\n", name.to_snake_case())
    });
    let (name, members): (_, String) = (message.name(), members.collect());
    write!(
        out,
        "
        impl FromJson for {name} {{
            fn from_json(object: &JsonObject<'_>) -> Result<Self, KmsError> {{
                Ok(Self {{ {members} }})
            }}
        }}
        "
    )?;
    Ok(())
}

/// Generates the match arm that returns these members of an operation's response.
/// Members that the response has come first. Empty if it has none of them.
fn response_members(operation: &Operation, names: [&str; 2]) -> String {
    let present =
        names.into_iter().filter(|name| operation.output.get_field_by_name(name).is_some());
    let mut values: Vec<_> =
        present.map(|name| format!("Some(&r.{})", name.to_snake_case())).collect();
    if values.is_empty() {
        return String::new();
    }
    values.resize(names.len(), "None".to_owned());
    format!("Self::{}(r) => [{}],\n", operation.name, values.join(", "))
}

fn members_name(operation: &Operation) -> String {
    operation.name.to_snake_case().to_uppercase() + "_MEMBERS"
}

/// Generates the expression that returns the `KeyName` in a request. `option` is the field of the
/// option `rpc` that declares which member names the key.
fn key(operation: &Operation, option: &str, alias: bool) -> Option<String> {
    let member = operation.text(option);
    if member.is_empty() {
        return None;
    }
    let field = operation.input.get_field_by_name(&member).expect("a member of the request");
    let name = member.to_lower_camel_case();
    let snake = member.to_snake_case();
    let key = |text: &str| format!("KeyName {{ text: {text}, member: {name:?}, alias: {alias} }}");
    Some(match field.supports_presence() {
        true => format!("r.{snake}.as_deref().map(|text| {})", key("text")),
        false => format!("Some({})", key(&format!("&r.{snake}"))),
    })
}
