// Package exposition writes metrics in the Prometheus text format 0.0.4, as contract S12 requires.
// The client library's encoder is not used for two reasons. It omits families without samples, so a
// dashboard cannot tell an idle sink from a missing one. It also writes a bucket bound of 1 MiB as
// 1.048576e+06, which a query for le="1048576" does not match.
//
// The package only encodes. It preserves the order of families and labels.
package exposition

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// ContentType is the media type of the output.
const ContentType = "text/plain; version=0.0.4; charset=utf-8"

// Write gathers metrics and writes them to w. A family that several gatherers share (one per
// tenant) is written once, at its first position, with its series sorted by labels. It is an error
// if the gatherers disagree on the type of a family.
func Write(w io.Writer, gatherers []prometheus.Gatherer) error {
	families, err := gatherFamilies(gatherers)
	if err != nil {
		return err
	}
	var b bytes.Buffer
	for _, f := range families {
		if err := writeFamily(&b, f); err != nil {
			return err
		}
	}
	_, err = w.Write(b.Bytes())
	return err
}

// gatherFamilies merges families of the same name, in the order in which they first appear.
func gatherFamilies(gatherers []prometheus.Gatherer) (all []*dto.MetricFamily, err error) {
	byName := map[string]*dto.MetricFamily{}
	for _, g := range gatherers {
		families, err := g.Gather()
		if err != nil {
			return nil, fmt.Errorf("gather metrics: %w", err)
		}
		for _, f := range families {
			merged := byName[f.GetName()]
			if merged == nil {
				merged = &dto.MetricFamily{Name: f.Name, Help: f.Help, Type: f.Type}
				byName[f.GetName()] = merged
				all = append(all, merged)
			}
			if merged.GetType() != f.GetType() {
				return nil, fmt.Errorf("metric %s has conflicting types %v and %v",
					f.GetName(), merged.GetType(), f.GetType())
			}
			merged.Metric = append(merged.Metric, f.Metric...)
		}
	}
	return all, nil
}

func writeFamily(b *bytes.Buffer, f *dto.MetricFamily) error {
	name := f.GetName()
	kind := strings.ToLower(f.GetType().String())
	help := strings.NewReplacer(`\`, `\\`, "\n", `\n`).Replace(f.GetHelp())
	fmt.Fprintf(b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
	type series struct {
		labels string
		metric *dto.Metric
	}
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`) // takes 6 KB, so not one per series
	all := make([]series, 0, len(f.Metric))
	for _, m := range f.Metric {
		all = append(all, series{labels: formatLabels(m.GetLabel(), escape), metric: m})
	}
	slices.SortFunc(all, func(a, b series) int { return cmp.Compare(a.labels, b.labels) })
	for _, s := range all {
		switch f.GetType() {
		case dto.MetricType_COUNTER:
			writeSample(b, name, s.labels, s.metric.GetCounter().GetValue())
		case dto.MetricType_GAUGE:
			writeSample(b, name, s.labels, s.metric.GetGauge().GetValue())
		case dto.MetricType_HISTOGRAM:
			writeHistogram(b, name, s.labels, s.metric.GetHistogram())
		default:
			return fmt.Errorf("metric %s has unsupported type %s", name, kind)
		}
	}
	return nil
}

// formatLabels returns the labels of a series, without braces.
func formatLabels(pairs []*dto.LabelPair, escape *strings.Replacer) string {
	var b strings.Builder
	for i, p := range pairs {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(p.GetName() + `="` + escape.Replace(p.GetValue()) + `"`)
	}
	return b.String()
}

func writeHistogram(b *bytes.Buffer, name, labels string, h *dto.Histogram) {
	le := func(bound string) string { return strings.TrimPrefix(labels+`,le="`+bound+`"`, ",") }
	for _, bucket := range h.GetBucket() {
		if !math.IsInf(bucket.GetUpperBound(), 1) {
			writeSample(b, name+"_bucket", le(formatNumber(bucket.GetUpperBound())),
				float64(bucket.GetCumulativeCount()))
		}
	}
	writeSample(b, name+"_bucket", le("+Inf"), float64(h.GetSampleCount()))
	writeSample(b, name+"_sum", labels, h.GetSampleSum())
	writeSample(b, name+"_count", labels, float64(h.GetSampleCount()))
}

func writeSample(b *bytes.Buffer, name, labels string, v float64) {
	b.WriteString(name)
	if labels != "" {
		b.WriteString("{" + labels + "}")
	}
	b.WriteString(" " + formatNumber(v) + "\n")
}

// formatNumber formats v, with an exponent only for huge values.
func formatNumber(v float64) string {
	if math.Abs(v) < 1e21 {
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	return strconv.FormatFloat(v, 'g', -1, 64)
}
