//! Single values: numbers, names, and texts that users control.

use maud::{Html, html};
use serde_json::Value;

use super::Link;

/// Returns a JSON string, and an empty text for any other value.
pub(crate) fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

/// Formats a number as in `12,345`.
pub(crate) fn number(value: u64) -> String {
    match value {
        0..1000 => value.to_string(),
        _ => format!("{},{:03}", number(value / 1000), value % 1000),
    }
}

/// Formats a count with its noun, as in `1 key` and `2 keys`.
pub(crate) fn plural(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

pub(crate) fn dollars(amount: f64) -> String {
    match amount {
        _ if amount > 0.0 && amount < 0.005 => "< $0.01".to_owned(),
        _ => {
            let cents = (amount * 100.0).round() as u64;
            format!("${}.{:02}", number(cents / 100), cents % 100)
        }
    }
}

/// Returns whether a character shows nothing itself, or changes how the text around it is shown.
pub(crate) fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{2069}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}')
}

/// Shows a text that a user controls. Invisible characters, and line breaks, appear as their codes.
pub(crate) fn verbatim(value: &str) -> Html {
    html! {
        bdi.verbatim {
            @for part in value.split_inclusive(is_invisible) {
                @match part.chars().next_back().filter(|c| is_invisible(*c)) {
                    Some(c) => {
                        (&part[..part.len() - c.len_utf8()])
                        span.invisible { (format!("\\u{{{:x}}}", u32::from(c))) }
                    },
                    None => (part),
                }
            }
        }
    }
}

/// Shows a message. Its parts between backticks are commands.
pub(crate) fn prose(message: &str) -> Html {
    html! {
        @for (index, part) in message.split('`').enumerate() {
            @if index % 2 == 1 { code { (verbatim(part)) } } @else { (verbatim(part)) }
        }
    }
}

/// Returns the end of a principal's ARN, such as `user/alice`.
pub(crate) fn short_name(arn: &str) -> &str {
    arn.splitn(6, ':').nth(5).filter(|name| *name != "root").unwrap_or(arn)
}

/// Returns the account in an ARN.
pub(crate) fn account_of(arn: &str) -> Option<&str> {
    arn.split(':').nth(4).filter(|account| account.len() == 12)
}

/// Links to a principal by its short name. The account is shown unless it is `usual_account`.
pub(crate) fn principal(arn: &str, usual_account: Option<&str>) -> Html {
    let name = short_name(arn);
    let account = account_of(arn).filter(|account| name != arn && Some(*account) != usual_account);
    html! {
        @if arn.starts_with("arn:") && name != arn {
            a.name href=(Link::identity(arn)) title=(arn) { (verbatim(name)) }
        } @else if arn == "*" {
            strong { "Everybody" } " " span.muted.small { "in any other account" }
        } @else {
            span.name { (verbatim(arn)) }
        }
        @if let Some(account) = account { " " span.muted.small { (account) } }
    }
}

/// Links to a key, given by its id or ARN. Shows the alias, or else the beginning of the id.
pub(crate) fn key_name(key: &str, alias: Option<&str>) -> Html {
    let id = key.rsplit_once(":key/").map_or(key, |(_, id)| id);
    html! {
        a.name href=(Link::key(key)) title=(key) {
            @match (alias, id.get(..13).filter(|_| id.len() == 36)) {
                (Some(alias), _) => (verbatim(alias)),
                (None, Some(start)) => span.mono { (start) "…" },
                (None, None) => span.mono { (verbatim(id)) },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_stays_text_and_invisible_characters_appear() {
        assert_eq!(
            verbatim("<b>\u{202e}é\n").into_string(),
            "<bdi class=\"verbatim\">&lt;b&gt;<span class=\"invisible\">\\u{202e}</span>é\
             <span class=\"invisible\">\\u{a}</span></bdi>"
        );
    }

    #[test]
    fn a_small_cost_does_not_look_like_none() {
        assert_eq!([0.0, 0.0001, 1234.5].map(dollars), ["$0.00", "< $0.01", "$1,234.50"]);
    }
}
