package status

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func TestMergeAddsBuffersAndSurvivesAFailingSink(t *testing.T) {
	sink := func(buffered float64) prometheus.Gatherer {
		registry := prometheus.NewRegistry()
		for name, value := range map[string]float64{"queen_s3_buffer_bytes": buffered, "queen_s3_safe_lag_seconds": 1} {
			registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name},
				func() float64 { return value }))
		}
		return registry
	}

	broken := errors.New("broken")
	failing := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return nil, broken })
	families, err := Merge(sink(10), failing, sink(20))
	if !errors.Is(err, broken) {
		t.Errorf("error %v", err)
	}

	got := map[string][]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			got[f.GetName()] = append(got[f.GetName()], m.Gauge.GetValue())
		}
	}
	want := map[string][]float64{"queen_s3_buffer_bytes": {30}, "queen_s3_safe_lag_seconds": {1}}
	if d := cmp.Diff(want, got); d != "" {
		t.Error("-want +got:\n", d)
	}
}
