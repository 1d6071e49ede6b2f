//! The HTTP API of `keyward dev up --control`. Each route is a command, and the members of its JSON
//! are that command's arguments.

use std::path::Path;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use keyward_commands::faults::{self, FaultRuleCommand};
use keyward_commands::fetch_status;
use keyward_env::{Env, RealEnv};
use keyward_terminal::{Exit, Failure};
use serde_json::{Map, Value, json};

use crate::{DevRegions, FaultCommand, advance_clocks, fault, operators, parse_period};

/// The beginning of each path.
pub(crate) const PREFIX: &str = "/_keyward/";
const BODY_BYTES_MAX: usize = 16 * 1024;
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Parser)]
#[command(no_binary_name = true)]
enum Route {
    Rules {
        #[arg(long, global = true)]
        region: Option<String>,
        #[command(subcommand)]
        command: FaultRuleCommand,
    },
    #[command(subcommand)]
    Faults(FaultCommand),
    Clock {
        #[arg(long, value_parser = parse_period)]
        advance: i64,
    },
    Reset,
}

/// Serves one request. Without a directory, the API is off.
pub(crate) async fn serve(request: Request<Incoming>, directory: Option<&Path>) -> Response<Bytes> {
    let (status, body) = match respond(request, directory).await {
        Ok(body) => (StatusCode::OK, body),
        Err((status, failure)) => (status, failure.to_json()),
    };
    let mut response = Response::new(format!("{body}\n").into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

async fn respond(
    request: Request<Incoming>,
    directory: Option<&Path>,
) -> Result<Value, (StatusCode, Failure)> {
    let refuse = |status, why: &str| (status, Failure::usage(why));
    let (head, body) = request.into_parts();
    let body = RealEnv.timeout(TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let body = body
        .and_then(Result::ok)
        .ok_or_else(|| {
            refuse(StatusCode::BAD_REQUEST, "the body has over 16 KiB, or is incomplete")
        })?
        .to_bytes();
    let directory = directory.ok_or_else(|| {
        refuse(StatusCode::NOT_FOUND, "this API is off: start `keyward dev up` with --control")
    })?;
    // A browser names the origin of every POST, also if a hostile name resolves to this address.
    if head.method != Method::POST || head.uri.query().is_some() {
        return Err(refuse(StatusCode::METHOD_NOT_ALLOWED, "use POST, without a query"));
    }
    if head.headers.contains_key(ORIGIN) {
        return Err(refuse(StatusCode::FORBIDDEN, "web pages cannot use this API"));
    }
    let route =
        parse(head.uri.path(), &body).map_err(|why| refuse(StatusCode::BAD_REQUEST, &why))?;
    run(route, directory).await.map_err(|failure| match failure.exit() {
        Exit::Usage | Exit::Rejected => (StatusCode::BAD_REQUEST, failure),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, failure),
    })
}

fn parse(path: &str, body: &[u8]) -> Result<Route, String> {
    let mut members: Map<String, Value> = match body {
        [] => Map::new(),
        body => {
            serde_json::from_slice(body).map_err(|e| format!("the body is no JSON object: {e}"))?
        }
    };
    let mut words: Vec<String> =
        path.trim_start_matches(PREFIX).split('/').map(str::to_owned).collect();
    let root = Route::command();
    let command = words.iter().try_fold(&root, |command, word| command.find_subcommand(word));
    let command = command.filter(|it| !it.has_subcommands()).ok_or("there is no such route: use rules/add, rules/list, rules/clear, faults/NAME, clock or reset")?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let positionals: Vec<_> =
        command.get_positionals().map_while(|it| members.remove(it.get_id().as_str())).collect();
    for (name, value) in members {
        let name = name.replace('_', "-");
        match value {
            Value::Bool(false) => {}
            Value::Bool(true) => words.push(format!("--{name}")),
            Value::Array(all) => words
                .push(format!("--{name}={}", all.iter().map(text).collect::<Vec<_>>().join(","))),
            value => words.push(format!("--{name}={}", text(&value))),
        }
    }
    words.push("--".to_owned());
    words.extend(positionals.iter().map(text));
    Route::try_parse_from(words).map_err(|error| {
        let message = error.to_string();
        message.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}

async fn run(route: Route, directory: &Path) -> Result<Value, Failure> {
    let done = match route {
        Route::Rules { region, command } => {
            let all = DevRegions::open(directory)?;
            let region = all.region(directory, region.as_ref().unwrap_or(&all.regions[0]))?;
            let operator = region.client("operator", &[], TIMEOUT)?;
            return Ok(match command {
                FaultRuleCommand::Add(rule) => json!(faults::row(&rule.add(&operator).await?)),
                FaultRuleCommand::Clear { id } => {
                    json!({"Cleared": faults::clear(&operator, id).await?})
                }
                FaultRuleCommand::List => {
                    let rules = fetch_status(&operator).await?.fault_rules;
                    json!({"FaultRules": rules.iter().map(faults::row).collect::<Vec<_>>()})
                }
            });
        }
        Route::Faults(FaultCommand::List) => return fault::list(directory),
        Route::Faults(command) => fault::run(directory, command).await?,
        Route::Clock { advance } => advance_clocks(&operators(directory)?, advance).await?,
        Route::Reset => fault::reset(directory).await?,
    };
    Ok(json!({"Done": done}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_control_requests() {
        let samples = [
            r#"rules/add {"delay":"1s","share":"10%","for":"3m","operation":["Sign"]}"#,
            r#"faults/skew {"target":"eu-west-1/1","by":"-90s"}"#,
            r#"clock {"advance":"8d"}"#,
        ];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let (path, body) = text.split_once(' ').unwrap_or((&text, ""));
            let route = parse(path, body.as_bytes());
            assert!(!matches!(route, Ok(Route::Reset)) || path.ends_with("reset"));
            route.is_ok()
        });
    }
}
