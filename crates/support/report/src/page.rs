//! The frame of a page, and its tables.

use std::fmt::Write;

use crate::PALETTE;
use crate::figure::STYLE as FIGURES;
use crate::plot::escape_html;

const STYLE: &str = include_str!("../assets/report.css");

/// Returns an HTML page with this title and body, in the style of reports.
#[must_use]
pub fn html_page(title: &str, body: &str) -> String {
    let title = escape_html(title);
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\
         <title>{title}</title><style>{PALETTE}{FIGURES}{STYLE}</style></head><body><h1>{title}</h1>{body}</body></html>\n"
    )
}

/// Returns the class of a cell: texts are aligned left, numbers right.
fn class(cell: &str) -> &'static str {
    let is_number = cell.is_empty()
        || cell.starts_with(|first: char| first.is_ascii_digit() || "+-".contains(first));
    if is_number { "" } else { " class=\"text\"" }
}

/// Adds a table whose numbers are aligned right.
pub fn html_table(html: &mut String, columns: &[&str], rows: &[Vec<String>]) {
    aligned_table(html, columns, rows, class);
}

/// Adds a table whose cells are all aligned left.
pub fn html_text_table(html: &mut String, columns: &[&str], rows: &[Vec<String>]) {
    aligned_table(html, columns, rows, |_| " class=\"text\"");
}

fn aligned_table(
    html: &mut String,
    columns: &[&str],
    rows: &[Vec<String>],
    class: fn(&str) -> &'static str,
) {
    html.push_str("<div class=\"wide\"><table><tr>");
    for (at, column) in columns.iter().enumerate() {
        let below = rows.first().and_then(|row| row.get(at)).map_or("", String::as_str);
        let _ = write!(html, "<th{}>{}</th>", class(below), escape_html(column));
    }
    html.push_str("</tr>");
    for row in rows {
        html.push_str("<tr>");
        for cell in row {
            let _ = write!(html, "<td{}>{}</td>", class(cell), escape_html(cell));
        }
        html.push_str("</tr>");
    }
    html.push_str("</table></div>");
}
