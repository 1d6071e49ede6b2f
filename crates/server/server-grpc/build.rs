//! Generates the adapter of each RPC of operators and invited machines from its declaration in `proto/`. An
//! adapter passes the call through the pipeline to the method of `Handlers` that has the RPC's name.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use heck::{ToLowerCamelCase, ToSnakeCase};
use protox::prost_reflect::MethodDescriptor;

/// The services that have adapters of their own.
const OTHERS: [&str; 5] =
    ["KeyService", "DataPlane", "AccessService", "PeerService", "LinkService"];

fn main() -> Result<(), Box<dyn Error>> {
    let proto = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    println!("cargo:rerun-if-changed={}", proto.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(proto.join("keyward/v1"))? {
        files.push(Path::new("keyward/v1").join(entry?.file_name()));
    }
    files.sort();
    let pool = protox::Compiler::new([&proto])?.open_files(&files)?.descriptor_pool();

    let (mut code, mut routes, mut secrets) = (String::new(), String::new(), Vec::new());
    for service in pool.services().filter(|it| !OTHERS.contains(&it.name())) {
        let path = format!("v1::{}_server::{}", service.name().to_snake_case(), service.name());
        writeln!(code, "impl {path} for Adapters {{")?;
        for method in service.methods() {
            code += &adapter(&method, service.name() == "JoinService");
            secrets.extend(declared(&method, "secret"));
        }
        code += "}\n";
        let server = format!("{path}Server::new(Adapters(Arc::clone(handlers)))");
        writeln!(routes, ".add_service({server}.max_decoding_message_size(REQUEST_BYTES_MAX))")?;
    }
    writeln!(code, "pub(crate) const SECRET_FIELDS: &[&str] = &{secrets:?};")?;
    writeln!(
        code,
        "pub(crate) fn add_services(routes: Routes, handlers: &Arc<Handlers>) -> Routes {{ routes{routes} }}"
    )?;
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("adapters.rs"), code)?)
}

/// Returns a list in the option `rpc`.
fn declared(method: &MethodDescriptor, list: &str) -> Vec<String> {
    let option =
        method.parent_pool().get_extension_by_name("keyward.options.rpc").expect("the option");
    let rpc = method.options().get_extension(&option).into_owned();
    let values = rpc
        .as_message()
        .and_then(|rpc| rpc.get_field_by_name(list))
        .expect("a field of the option");
    values.as_list().into_iter().flatten().filter_map(|it| it.as_str().map(str::to_owned)).collect()
}

/// Returns the trait's method, in the form that `async_trait` gives it. Its future comes from an inner function,
/// because the compiler cannot cache proofs of `Send` under the method's bounds. Each takes it most of a second.
fn adapter(method: &MethodDescriptor, is_of_invited: bool) -> String {
    let (rpc, name) = (method.name(), method.name().to_snake_case());
    let request = format!("request: Request<v1::{}>", method.input().name());
    let mut response = format!("v1::{}", method.output().name());
    let (stream, body) = if method.is_server_streaming() {
        response = format!("Pieces<{response}>");
        // Its handler calls the pipeline itself, before the stream begins.
        (format!("type {rpc}Stream = {response};"), format!("handlers.{name}(request).await"))
    } else {
        (String::new(), unary_body(method, is_of_invited))
    };
    format!(
        "{stream}
        fn {name}<'own, 'call>(&'own self, {request}) -> BoxFuture<'call, RpcResult<{response}>>
        where 'own: 'call, Self: 'call {{
            fn serve(handlers: &Handlers, {request}) -> BoxFuture<'_, RpcResult<{response}>> {{
                Box::pin(async move {{ {body} }})
            }}
            serve(&self.0, request)
        }}\n"
    )
}

fn unary_body(method: &MethodDescriptor, is_of_invited: bool) -> String {
    let (name, request, response) =
        (method.name().to_snake_case(), method.input(), method.output());
    let recorded: String = declared(method, "recorded").iter().map(|it| parameter(it)).collect();
    let secrets = declared(method, "secret").into_iter();
    let wipe: String =
        secrets.map(|it| format!("request.get_mut().{}.zeroize();", it.to_snake_case())).collect();
    let serve = if is_of_invited { "serve_invited" } else { "serve" };
    // A handler neither takes nor returns a message without fields.
    let r = if request.fields().len() == 0 { "" } else { "r" };
    let filled = if response.fields().len() == 0 { ".map(|()| Default::default())" } else { "" };
    format!(
        "let mut request = request;
        let r = request.get_ref();
        let handler = |call| async move {{ handlers.{name}(call, {r}).await{filled} }};
        let response = handlers.{serve}(&request, parameters::present([{recorded}]), handler).await;
        {wipe}
        response"
    )
}

/// Returns the name and the optional text of an entry of `recorded`.
fn parameter(entry: &str) -> String {
    let (entry, form) = entry.split_once(':').unwrap_or((entry, "text"));
    let (name, path) =
        entry.split_once('=').map_or((None, entry), |(name, path)| (Some(name), path));
    let (outer, field) =
        path.split_once('.').map_or((None, path), |(outer, field)| (Some(outer), field));
    let name = name.unwrap_or(field).to_lower_camel_case();
    let text = format!("parameters::{form}(&r.{})", field.to_snake_case());
    match outer {
        Some(outer) => {
            format!("({name:?}, r.{}.as_ref().and_then(|r| {text})),", outer.to_snake_case())
        }
        None => format!("({name:?}, {text}),"),
    }
}
