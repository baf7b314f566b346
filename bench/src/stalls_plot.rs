//! Plots the results of `stalls`: one row per fault, and one column each for old and new clients.

use std::{ops::Range, path::Path};

use anyhow::Result;
use baton_lab::interruption::Interruption;
use plotters::prelude::*;

use crate::stalls::{Cell, Contender, Length};

const FONT: &str = "sans-serif";
/// The colors differ for color-blind readers too. The last line is drawn on top.
const LINES: [(Contender, &str, RGBColor, u32); 4] = [
    (Contender::KeepalivedFast, "keepalived, tuned", RGBColor(230, 159, 0), 1),
    (Contender::BatonFast, "Baton, fast", RGBColor(86, 180, 233), 1),
    (Contender::Keepalived, "keepalived, default", RGBColor(213, 94, 0), 3),
    (Contender::Baton, "Baton, default", RGBColor(0, 90, 160), 3),
];

struct Axis {
    title: &'static str,
    range: Range<f64>,
    value: fn(&Cell) -> f64,
    label: fn(&f64) -> String,
}

const AXES: [Axis; 2] = [
    Axis {
        title: "Open connections broken",
        range: -5.0..105.0,
        value: Cell::broken_percent,
        label: |percent| format!("{percent:.0}%"),
    },
    Axis {
        title: "New clients not served for",
        range: 0.8..4.1,
        value: |cell| cell.median_ms(|harm| harm.gap_ns).log10(),
        label: |exponent| format!("{} s", 10_f64.powf(*exponent).round() / 1e3),
    },
];

pub fn draw(file: &Path, cells: &[Cell], faults: &[Interruption], lengths: &[Length]) -> Result<()> {
    let root = SVGBackend::new(file, (840, 300 * faults.len() as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    let panels = faults.iter().flat_map(|fault| AXES.iter().map(move |axis| (axis, *fault)));
    for (number, (area, (axis, fault))) in root.split_evenly((faults.len(), AXES.len())).iter().zip(panels).enumerate()
    {
        let caption = match fault {
            Interruption::Pause => "The owner is paused",
            Interruption::Backplane => "The owner loses its backplane",
            Interruption::ClientLink => "The owner loses its client link",
        };
        let mut chart = ChartBuilder::on(area)
            .caption(caption, (FONT, 19))
            .margin(8)
            .x_label_area_size(40)
            .y_label_area_size(62)
            .build_cartesian_2d(-0.4..lengths.len() as f64 - 0.6, axis.range.clone())?;
        let length = |x: &f64| lengths.get(x.round() as usize).map(|length| length.label.clone()).unwrap_or_default();
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .label_style((FONT, 15))
            .x_labels(lengths.len())
            .x_label_formatter(&length)
            .x_desc("Length of the fault")
            .y_labels(5)
            .y_label_formatter(&axis.label)
            .y_desc(axis.title)
            .draw()?;
        for (position, (system, name, color, width)) in (0..).zip(LINES) {
            if !cells.iter().any(|cell| cell.system == system) {
                continue;
            }
            // A small offset keeps equal results from hiding each other.
            let offset = (f64::from(position) - 1.5) * 0.07;
            let own = cells.iter().filter(|cell| cell.system == system && cell.fault == fault);
            let points = (0..).zip(own).map(|(x, cell)| (f64::from(x) + offset, (axis.value)(cell)));
            let style = color.filled().stroke_width(width);
            chart
                .draw_series(LineSeries::new(points, style).point_size(2 + width / 2))?
                .label(name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        if number == 0 {
            chart
                .configure_series_labels()
                .label_font((FONT, 16))
                .position(SeriesLabelPosition::UpperLeft)
                .background_style(WHITE)
                .draw()?;
        }
    }
    Ok(root.present()?)
}
