package exposition

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// staticGatherer is a Gatherer that returns itself.
type staticGatherer []*dto.MetricFamily

func (f staticGatherer) Gather() ([]*dto.MetricFamily, error) { return f, nil }

func newFamily(name, help string, kind dto.MetricType, metrics ...*dto.Metric) *dto.MetricFamily {
	return &dto.MetricFamily{Name: &name, Help: &help, Type: &kind, Metric: metrics}
}

func newGauge(v float64, labels ...string) *dto.Metric {
	m := &dto.Metric{Gauge: &dto.Gauge{Value: &v}}
	for i := 0; i < len(labels); i += 2 {
		m.Label = append(m.Label, &dto.LabelPair{Name: &labels[i], Value: &labels[i+1]})
	}
	return m
}

func TestWrite(t *testing.T) {
	r := prometheus.NewRegistry()
	h := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "size", Help: "bytes", Buckets: []float64{0.5, 1 << 20},
	})
	r.MustRegister(h)
	h.Observe(0.25)
	h.Observe(1 << 30)
	var b bytes.Buffer
	err := Write(&b, []prometheus.Gatherer{
		staticGatherer{newFamily("empty", "nothing\nyet \\", dto.MetricType_COUNTER),
			newFamily("lag", "seconds", dto.MetricType_GAUGE, newGauge(2.5, "tenant", "t2", "queue", "b"),
				newGauge(1e15, "tenant", "t2", "queue", "a\"\\\n"))},
		staticGatherer{newFamily("lag", "seconds", dto.MetricType_GAUGE, newGauge(-3, "queue", "z"))},
		r,
	})
	if err != nil {
		t.Fatal(err)
	}
	want := `# HELP empty nothing\nyet \\
# TYPE empty counter
# HELP lag seconds
# TYPE lag gauge
lag{queue="z"} -3
lag{tenant="t2",queue="a\"\\\n"} 1000000000000000
lag{tenant="t2",queue="b"} 2.5
# HELP size bytes
# TYPE size histogram
size_bucket{le="0.5"} 1
size_bucket{le="1048576"} 1
size_bucket{le="+Inf"} 2
size_sum 1073741824.25
size_count 2
`
	if d := cmp.Diff(want, b.String()); d != "" {
		t.Errorf("-want +got:\n%s", d)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation) // check that a scraper can parse the output
	read, err := parser.TextToMetricFamilies(&b)
	if err != nil {
		t.Fatal(err)
	}
	if n := len(read["lag"].GetMetric()); n != 3 {
		t.Errorf("%d series of lag are read", n)
	}
	if got := read["lag"].GetMetric()[1].GetLabel()[1].GetValue(); got != "a\"\\\n" {
		t.Errorf("the label is read as %q", got)
	}
}

func TestWriteErrors(t *testing.T) {
	broken := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return nil, errors.New("torn") })
	for want, g := range map[string][]prometheus.Gatherer{
		"torn": {broken},
		"lag has conflicting types GAUGE and COUNTER": {staticGatherer{newFamily("lag", "", dto.MetricType_GAUGE)},
			staticGatherer{newFamily("lag", "", dto.MetricType_COUNTER)}},
		"unsupported type summary": {staticGatherer{newFamily("lag", "", dto.MetricType_SUMMARY, newGauge(1))}},
	} {
		var b bytes.Buffer
		if err := Write(&b, g); err == nil || !strings.Contains(err.Error(), want) || b.Len() > 0 {
			t.Errorf("%v and %q, want %s", err, b.String(), want)
		}
	}
}
