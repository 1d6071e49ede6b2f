//! The frame of all pages, and the pages for a browser that has not signed in.

use maud::{DOCTYPE, Html, html};

use super::{Link, Page, Section, short_name, verbatim};
use crate::guard::is_own_path;
use crate::problem::Problem;
use crate::routes::{SIGN_IN, SIGN_OUT};
use crate::visit::Visit;

fn frame(title: &str, body: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Keyward" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/console.css";
                script src="/assets/console.js" {}
            }
            body { (body) }
        }
    }
}

fn brand(region: Option<&str>) -> Html {
    html! {
        a.brand href="/" {
            img src="/assets/icon.svg" alt="" width="30" height="30";
            span { strong { "Keyward" } @if let Some(region) = region { small { (region) } } }
        }
    }
}

pub(crate) fn document(visit: &Visit, page: &Page) -> Html {
    let body = html! {
        a.skip href="#content" { "Skip to the content" }
        div.shell {
            (sidebar(visit, page.section))
            main #content tabindex="-1" {
                (heading(visit, page))
                @if let Some(done) = visit.session.take_done() {
                    div.stack #done role="status" { (done) }
                }
                (page.body)
                @if !visit.is_post() && page.status.is_server_error() {
                    p { a.button href=(visit.here()) { "Try again" } }
                }
                @if !page.commands.is_empty() {
                    section.commands {
                        h2 { "The same in a terminal" }
                        @for command in &page.commands { (command) }
                    }
                }
            }
        }
    };
    frame(&page.title, body)
}

fn sidebar(visit: &Visit, current: Section) -> Html {
    html! {
        header.sidebar {
            (brand(visit.region()))
            nav aria-label="Sections" {
                @for (section, name, path, icon) in Section::ALL {
                    a href=(path) aria-current=[(section == current).then_some("page")] {
                        svg viewBox="0 0 20 20" aria-hidden="true" { path d=(icon) {} }
                        (name)
                    }
                }
            }
            div.tools {
                button.quiet.small type="button" data-theme-switch { "Light or dark" }
                (visit.form(&Link::to(SIGN_OUT), html! { button.quiet.small { "Sign out" } }))
            }
        }
    }
}

fn heading(visit: &Visit, page: &Page) -> Html {
    // If the page made no calls, show all credentials.
    let has_calls = visit.actors().any(|(actor, _)| actor.has_acted());
    let actors = visit.actors().filter(|(actor, _)| actor.has_acted() || !has_calls);
    html! {
        header.heading {
            div.above {
                nav.parents aria-label="Parent pages" {
                    @for (name, link) in &page.parents { a href=(link) { (verbatim(name)) } }
                }
                p #acting {
                    "Acting as"
                    @for (actor, is_operator) in actors {
                        " "
                        span.actor title=(actor.arn()) {
                            (verbatim(short_name(actor.arn())))
                            @if is_operator { " " small { "operator" } }
                        }
                    }
                }
            }
            div.title {
                div {
                    div.line { h1 { (verbatim(&page.title)) } (page.badges) }
                    div.subtitle { (page.subtitle) }
                }
                div.buttons { (page.actions) }
            }
            (page.tabs)
        }
    }
}

/// What a browser without a session is told.
#[derive(Clone, Copy)]
pub(crate) enum SignIn {
    Needed,
    Used,
    Printed,
    TooOften,
    SignedOut,
}

fn alone(title: &str, content: Html) -> Html {
    frame(title, html! { main.alone { (brand(None)) section.card { h1 { (title) } (content) } } })
}

pub(crate) fn sign_in(state: SignIn, target: &str) -> Html {
    let (title, text) = match state {
        SignIn::Needed => ("Sign in", "Open the address that the console has printed."),
        SignIn::Used => ("This address no longer works", "An address works once, within an hour."),
        SignIn::Printed => {
            ("Look at the terminal", "The console has printed a new address. Open it.")
        }
        SignIn::TooOften => ("Wait a moment", "The console has just printed an address."),
        SignIn::SignedOut => ("You have signed out", "The console keeps running."),
    };
    let content = html! {
        p { (text) }
        // A browser sends no cookie when another site has linked to the page.
        @if matches!(state, SignIn::Needed) && is_own_path(target) {
            p { "Already signed in, and following a link? " a href=(target) { "Continue" } }
        }
        p.muted {
            "Addresses appear where " code { "keyward ui" } " or " code { "keyward dev up" }
            " runs. For a container, look at its log."
        }
        form method="post" action=(SIGN_IN) {
            input type="hidden" name="target" value=(target);
            button.primary { "Print a new address" }
        }
    };
    alone(title, content)
}

/// The page for a request that did not reach any page. It tells nothing about the Region.
pub(crate) fn refusal(problem: &Problem) -> Html {
    alone(problem.title(), problem.explanation())
}
