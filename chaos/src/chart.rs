//! Elements of SVG charts.

/// Okabe and Ito's palette, which colour-blind readers can distinguish.
pub(crate) const COLOURS: [&str; 6] = [
    "#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00",
];

#[derive(Debug, Default)]
pub(crate) struct Svg(String);

impl Svg {
    pub(crate) fn text(&mut self, x: f64, y: f64, colour: &str, text: &str) {
        self.0 += &format!(
            "<text x='{x:.0}' y='{y:.0}' fill='{colour}'>{}</text>\n",
            escape(text)
        );
    }

    /// Draws a bar with a tooltip.
    pub(crate) fn bar(&mut self, [x, y, width, height]: [f64; 4], colour: &str, title: &str) {
        let width = width.max(1.0);
        let title = escape(title);
        self.0 += &format!(
            "<rect x='{x:.1}' y='{y:.1}' width='{width:.1}' height='{height:.1}' \
             fill='{colour}'><title>{title}</title></rect>\n"
        );
    }

    pub(crate) fn line(
        &mut self,
        points: impl Iterator<Item = (f64, f64)>,
        colour: &str,
        title: &str,
    ) {
        let mut points: Vec<_> = points.map(|(x, y)| format!("{x:.0},{y:.0}")).collect();
        points.dedup();
        let points = points.join(" ");
        let title = escape(title);
        self.0 += &format!(
            "<polyline points='{points}' fill='none' stroke='{colour}' \
             stroke-width='1.3'><title>{title}</title></polyline>\n"
        );
    }

    pub(crate) fn finish(self, width: f64, height: f64) -> String {
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' \
             font-family='sans-serif' font-size='12'>\n<rect width='100%' height='100%' \
             fill='white'/>\n{}</svg>\n",
            self.0
        )
    }
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// Returns 0 without values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}
