//! Creates a key. Its alias and its rotation are further calls, so all input is checked first.

use keyward_model::limits::TAGS_PER_KEY_MAX;
use keyward_model::{AliasName, KeySpec, KeyUsage};
use keyward_proto::v1;
use maud::{Html, html};

use super::types::{spec_label, usage_label};
use crate::actor::{Actor, May, Permissions};
use crate::html::{Link, Page, Section, Shell, Tone, notice};
use crate::pages::key::changes::{self, ROTATION_DAYS, alias_name};
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const CREATE: &str = "kms:CreateKey";
const ALIAS: &str = "kms:CreateAlias";
const TAG: &str = "kms:TagResource";
const ROTATE: &str = "kms:EnableKeyRotation";

struct NewKey {
    spec: KeySpec,
    usage: KeyUsage,
    alias: Option<String>,
    description: String,
    tags: Vec<v1::Tag>,
    is_multi_region: bool,
    rotation_days: Option<i32>,
}

fn specs(usage: KeyUsage) -> impl Iterator<Item = KeySpec> {
    KeySpec::ALL.iter().copied().filter(move |spec| !spec.algorithms(usage).is_empty())
}

/// Reads one `NAME=VALUE` from each line that is not empty.
fn parse_tags(lines: &str) -> Result<Vec<v1::Tag>, Problem> {
    let mut tags: Vec<v1::Tag> = Vec::new();
    for (number, line) in (1..).zip(lines.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let invalid = |why: &str| Problem::invalid(format!("Line {number} of the tags {why}."));
        let pair = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
        let pair = pair.filter(|(name, _)| !name.is_empty());
        let (name, value) = pair.ok_or_else(|| invalid("is not NAME=VALUE"))?;
        if tags.iter().any(|tag| tag.tag_key == name) {
            return Err(invalid(&format!("repeats the name {name}")));
        }
        if tags.len() == TAGS_PER_KEY_MAX {
            return Err(invalid(&format!("is one too many: a key has at most {TAGS_PER_KEY_MAX}")));
        }
        tags.push(v1::Tag { tag_key: name.to_owned(), tag_value: value.to_owned() });
    }
    Ok(tags)
}

fn parse_alias(typed: &str) -> Result<String, Problem> {
    let alias = alias_name(typed);
    match alias.parse::<AliasName>() {
        Ok(name) if name.is_reserved() => {
            Err(Problem::invalid("Aliases that begin with alias/aws/ are reserved."))
        }
        Ok(_) => Ok(alias),
        Err(error) => Err(Problem::invalid(format!("'{alias}' is {error}."))),
    }
}

impl NewKey {
    fn read(visit: &Visit) -> Result<Self, Problem> {
        let (usage, spec) = visit.field("type").split_once('/').unwrap_or_default();
        let both = KeyUsage::named(usage).zip(KeySpec::named(spec));
        let (usage, spec) = both.ok_or_else(|| Problem::invalid("Choose a type from the list."))?;
        let rotates = !visit.field("rotate").is_empty();
        if rotates && spec != KeySpec::SymmetricDefault {
            return Err(Problem::invalid("Only symmetric encryption keys can be rotated.")
                .next("Choose that type, or switch the rotation off."));
        }
        let days = || changes::days(visit.field("days"), "rotation period", ROTATION_DAYS);
        let alias = Some(visit.field("alias").trim()).filter(|alias| !alias.is_empty());
        Ok(Self {
            spec,
            usage,
            alias: alias.map(parse_alias).transpose()?,
            description: visit.field("description").to_owned(),
            tags: parse_tags(visit.field("tags"))?,
            is_multi_region: !visit.field("multi-region").is_empty(),
            rotation_days: rotates.then(days).transpose()?,
        })
    }

    /// Fails if a step is certain to fail.
    async fn check(&self, user: &Actor, may: &Permissions) -> Result<(), Problem> {
        let steps = [
            (CREATE, true),
            (TAG, !self.tags.is_empty()),
            (ALIAS, self.alias.is_some()),
            (ROTATE, self.rotation_days.is_some()),
        ];
        for (action, _) in steps.into_iter().filter(|(_, is_needed)| *is_needed) {
            if let May::No(reason) = may.of(action) {
                return Err(Problem::not_allowed(reason));
            }
        }
        let Some(alias) = &self.alias else { return Ok(()) };
        let request = v1::DescribeKeyRequest { key_id: alias.clone(), ..Default::default() };
        match user.rpc(request).await {
            Ok(_) => Err(Problem::invalid(format!("{alias} already exists. No key was created."))
                .next("Choose another alias.")
                .link("Show the key that has it", Link::key(alias))),
            Err(problem) if problem.code() == Some("NotFoundException") => Ok(()),
            Err(problem) => Err(problem),
        }
    }

    async fn create(&self, user: &Actor, may: &Permissions) -> Outcome {
        self.check(user, may).await?;
        let request = v1::CreateKeyRequest {
            description: Some(self.description.clone()),
            tags: self.tags.clone(),
            multi_region: self.is_multi_region.then_some(true),
            key_spec: Some(self.spec.to_string()),
            key_usage: Some(self.usage.to_string()),
            ..Default::default()
        };
        let created = user.rpc(request).await?;
        let id = created.key_metadata.unwrap_or_default().key_id;
        // The parameters fill the forms with which the person repeats a step.
        let mut details = Link::key(&id).then("details");
        let mut missing = Vec::new();
        if let Some(alias) = &self.alias
            && let Err(problem) = changes::create_alias(user, id.clone(), alias).await
        {
            details = details.with("alias", alias);
            missing.push(("its alias", problem));
        }
        if let Some(days) = self.rotation_days
            && let Err(problem) = changes::enable_rotation(user, id.clone(), days).await
        {
            details = details.with("days", days);
            missing.push(("automatic rotation", problem));
        }
        if missing.is_empty() {
            return Ok(Reply::done(details, "The key was created."));
        }
        let told = html! {
            @for (what, problem) in &missing {
                (notice(Tone::Warning, html! {
                    p { strong { "The key was created, but without " (what) ". " (problem.title()) "." } }
                    (problem.explanation())
                    p { "Do not create the key again: repeat only this step, with the form below." }
                }))
            }
        };
        Ok(Reply::with_notice(details, told))
    }

    fn command(&self) -> Shell {
        let command = Shell::new("key create")
            .option("--spec", Some(self.spec))
            .option("--usage", Some(self.usage))
            .option("--alias", self.alias.as_ref())
            .option("--description", Some(&self.description).filter(|text| !text.is_empty()))
            .flag("--multi-region", self.is_multi_region);
        self.tags.iter().fold(command, |command, tag| {
            command.option("--tag", Some(format!("{}={}", tag.tag_key, tag.tag_value)))
        })
    }
}

async fn permissions(visit: &Visit) -> Result<Permissions, Problem> {
    visit.user()?.permissions(None, &[CREATE, ALIAS, TAG, ROTATE]).await
}

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let may = permissions(visit).await?;
    if let May::No(reason) = may.of(CREATE) {
        return Err(Problem::not_allowed(reason));
    }
    let example = Shell::new("key create").option("--alias", Some("alias/orders"));
    Ok(page(visit, &may, None).command(example.option("--tag", Some("team=payments"))).into())
}

pub(crate) async fn submit(visit: &Visit) -> Outcome {
    let may = permissions(visit).await?;
    let failed = |problem: Problem| page(visit, &may, Some(&problem)).status(problem.status);
    Ok(match NewKey::read(visit) {
        Err(problem) => failed(problem).into(),
        Ok(key) => match key.create(visit.user()?, &may).await {
            Ok(reply) => reply,
            Err(problem) => failed(problem).command(key.command()).into(),
        },
    })
}

fn hint(may: &May, usual: &str) -> Html {
    html! {
        small {
            @match may {
                May::No(reason) => (reason),
                May::WithApproval => { (usual) " A second person must approve it." },
                May::Yes => (usual),
            }
        }
    }
}

fn page(visit: &Visit, may: &Permissions, problem: Option<&Problem>) -> Page {
    let is_set = |name| !visit.field(name).is_empty();
    let [alias, rotate] = [ALIAS, ROTATE].map(|action| may.of(action));
    // The tags of a new key need no approval of their own.
    let tag = Some(may.of(TAG)).filter(|may| !may.is_allowed()).unwrap_or(May::Yes);
    let fields = html! {
        div.stack.new-key {
            label.field {
                span { "Alias" }
                input type="text" name="alias" value=(visit.field("alias")) placeholder="alias/orders"
                    maxlength="256" autocomplete="off" spellcheck="false" disabled[!alias.is_allowed()];
                (hint(&alias, "Optional. The name that applications use for the key."))
            }
            label.field {
                span { "Description" }
                input type="text" name="description" value=(visit.field("description"))
                    placeholder="What the key protects" maxlength="8192" autocomplete="off";
            }
            label.field {
                span { "Type" }
                select name="type" {
                    @for usage in KeyUsage::ALL {
                        @let purpose = usage_label(usage.name());
                        optgroup label=(purpose) {
                            @for spec in specs(*usage) {
                                @let value = format!("{usage}/{spec}");
                                option value=(value) selected[visit.field("type") == value] {
                                    (spec_label(spec.name())) " · " (purpose)
                                }
                            }
                        }
                    }
                }
                small { "It cannot be changed later. Most applications need a symmetric key." }
            }
            label.field {
                span { "Tags" }
                textarea name="tags" rows="3" placeholder="team=payments" spellcheck="false"
                    disabled[!tag.is_allowed()] { (visit.field("tags")) }
                (hint(&tag, &format!("One NAME=VALUE in each line, at most {TAGS_PER_KEY_MAX}.")))
            }
            div.field {
                label.check {
                    input type="checkbox" name="multi-region" checked[is_set("multi-region")];
                    "Allow replicas in other Regions"
                }
                small { "It cannot be changed later." }
            }
            div.field.rotation {
                label.check {
                    input type="checkbox" name="rotate" checked[is_set("rotate")]
                        disabled[!rotate.is_allowed()];
                    "Rotate automatically"
                }
                (hint(&rotate, "For symmetric keys. Old ciphertexts can still be decrypted."))
                (changes::rotation_days(Some(visit.field("days")).filter(|days| !days.is_empty())))
            }
            div.buttons {
                button.primary { "Create key" }
                a.button.quiet href="/keys" { "Cancel" }
                @if may.of(CREATE) == May::WithApproval { (changes::needs_approval()) }
            }
        }
    };
    let body = html! {
        section.card.narrow {
            @if let Some(problem) = problem { (problem) }
            (visit.form(&Link::to("/keys/new"), fields))
        }
    };
    Page::new(Section::Keys, "Create a key")
        .parent("Keys", Link::to("/keys"))
        .subtitle(
            "It gets the default key policy: the account's IAM policies decide who can use it.",
        )
        .body(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_console_tags_and_aliases() {
        crate::fuzz::fuzz(&["team = a\r\n\nstage=b=c", "alias/orders", "aws/s3"], |bytes| {
            let text = String::from_utf8_lossy(bytes);
            if let Ok(alias) = parse_alias(&text) {
                assert!(alias.starts_with("alias/") && !alias.starts_with("alias/aws/"));
            }
            let Ok(tags) = parse_tags(&text) else { return false };
            let lines = tags.iter().map(|tag| format!("{}={}", tag.tag_key, tag.tag_value));
            assert_eq!(parse_tags(&lines.collect::<Vec<_>>().join("\n")).ok(), Some(tags));
            true
        });
    }
}
