//! Finds the code and the tables on a page.

/// A page, split at the fences of its code blocks.
pub(super) struct Page<'a> {
    /// The mark after the opening fence, such as `console`, and the content.
    pub(super) blocks: Vec<(&'a str, &'a str)>,
    /// Everything outside the blocks, without comments.
    pub(super) prose: String,
}

impl<'a> Page<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let blocks = text.split("```").skip(1).step_by(2);
        let blocks = blocks.filter_map(|block| block.split_once('\n')).collect();
        let mut prose: String = text.split("```").step_by(2).collect();
        while let Some((before, rest)) = prose.split_once("<!--") {
            prose = format!("{before}{}", rest.split_once("-->").expect("the comment's end").1);
        }
        Self { blocks, prose }
    }
}

/// Returns the texts between backticks.
pub(super) fn spans(prose: &str) -> impl Iterator<Item = &str> {
    prose.split('`').skip(1).step_by(2)
}

pub(super) struct Table<'a> {
    pub(super) header: Vec<&'a str>,
    pub(super) rows: Vec<Vec<&'a str>>,
}

pub(super) fn tables(prose: &str) -> Vec<Table<'_>> {
    let lines: Vec<_> = prose.lines().map(str::trim).collect();
    let mut tables = Vec::new();
    for lines in lines.split(|line| !line.starts_with('|')) {
        if let [header, _rule, rows @ ..] = lines {
            let rows = rows.iter().copied().map(cells).collect();
            tables.push(Table { header: cells(header), rows });
        }
    }
    tables
}

pub(super) fn cells(row: &str) -> Vec<&str> {
    row.trim_matches('|').split('|').map(str::trim).collect()
}
