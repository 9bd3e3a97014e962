//! Extracts the parts of a Markdown page that the tests check.

use std::{fs, path::Path};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};
use ratified_docs::pages::root;

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) anchors: Vec<String>,
    pub(crate) links: Vec<String>,
    /// The language and text of each fenced block.
    pub(crate) blocks: Vec<(String, String)>,
}

impl Page {
    pub(crate) fn read(path: impl AsRef<Path>) -> Self {
        Self::parse(&fs::read_to_string(root().join(path)).unwrap())
    }

    fn parse(markdown: &str) -> Self {
        let mut page = Self::default();
        let mut text = String::new();
        let mut language = None;
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&text),
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) => {
                    text.clear();
                    language = info.split(',').next().map(str::to_owned);
                }
                Event::End(TagEnd::CodeBlock) => page.blocks.extend(language.take().map(|name| (name, text.clone()))),
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Html(html) | Event::InlineHtml(html) => {
                    let values = ["href=\"", "src=\"", "srcset=\""].iter().flat_map(|name| html.split(name).skip(1));
                    page.links.extend(values.filter_map(|rest| rest.split('"').next()).map(str::to_owned));
                }
                _ => {}
            }
        }
        page
    }

    /// Follows GitHub: lower case, no punctuation, and a counter for repeated headings.
    fn add_anchor(&mut self, heading: &str) {
        let mut slug = heading.to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut candidates = [slug.clone()].into_iter().chain((1..).map(|n| format!("{slug}-{n}")));
        self.anchors.extend(candidates.find(|anchor| !self.anchors.contains(anchor)));
    }
}

#[test]
fn anchors_and_links_are_found_outside_code_blocks_only() {
    let page = Page::parse(
        "# Set `max_queue`, then retry\n## TLS\n## TLS\n[a](a.md#b) <img src=\"c.png\">\n```sh\n# [d](e)\n```\n",
    );
    assert_eq!(page.anchors, ["set-max_queue-then-retry", "tls", "tls-1"]);
    assert_eq!(page.links, ["a.md#b", "c.png"]);
    assert_eq!(page.blocks, [("sh".to_owned(), "# [d](e)\n".to_owned())]);
}
