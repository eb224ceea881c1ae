package api

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/internal/exposition"
)

// scraper produces the text of /metrics/prometheus.
type scraper struct {
	server      *server
	first, last prometheus.Gatherer // before and after Options.Gatherers and the groups
	reports     reportBuilder
}

func newScraper(s *server) (*scraper, error) {
	first := prometheus.NewRegistry()
	last := prometheus.NewRegistry()
	if err := errors.Join(first.Register(s.firstMetrics()), last.Register(s.lastMetrics())); err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	return &scraper{server: s, first: first, last: last, reports: reportBuilder{now: s.opts.Now}}, nil
}

// scrape returns the current metrics, or those that are being gathered. The caller must not modify
// the text. An anonymous scrape has no series that names a tenant, a queue or a group.
func (sc *scraper) scrape(anonymous bool) ([]byte, error) {
	return sc.reports.get(strconv.FormatBool(anonymous), func() ([]byte, error) {
		var text bytes.Buffer
		err := exposition.Write(&text, sc.gatherers(anonymous))
		return text.Bytes(), err
	})
}

// gatherers returns the sources of one scrape, in output order.
func (sc *scraper) gatherers(anonymous bool) []prometheus.Gatherer {
	var groups []*dto.MetricFamily
	complete := false
	if !anonymous {
		groups, complete = sc.server.groupMetrics()
	}
	incomplete := newGauge("queen_metrics_incomplete",
		"1 if this scrape lacks series, because it has no token or there are too many consumer groups.")
	addSeries(incomplete, nil, boolToFloat(!complete))
	all := slices.Concat([]prometheus.Gatherer{sc.first}, sc.server.opts.Gatherers,
		[]prometheus.Gatherer{gathered(groups...), sc.last, gathered(incomplete)})
	if anonymous {
		for i := range all {
			all[i] = withoutNames(all[i])
		}
	}
	return all
}

// gathered returns a Gatherer of those families that have a series.
func gathered(families ...*dto.MetricFamily) prometheus.Gatherer {
	families = slices.DeleteFunc(families, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 })
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return families, nil })
}

func newGauge(name, help string) *dto.MetricFamily {
	return &dto.MetricFamily{Name: &name, Help: &help, Type: dto.MetricType_GAUGE.Enum()}
}

func addSeries(gauge *dto.MetricFamily, labels []*dto.LabelPair, value float64) {
	gauge.Metric = append(gauge.Metric, &dto.Metric{Label: labels, Gauge: &dto.Gauge{Value: &value}})
}

// withoutNames removes the series of g that name a tenant, a queue or a group.
func withoutNames(g prometheus.Gatherer) prometheus.Gatherer {
	isName := func(l *dto.LabelPair) bool {
		return l.GetName() == "tenant" || l.GetName() == "queue" || l.GetName() == "group"
	}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := g.Gather()
		for _, f := range families {
			f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
				return slices.ContainsFunc(m.Label, isName)
			})
		}
		return families, err
	})
}

// isAnonymous reports whether a request for a read-only route was only admitted because its path
// needs no token. The response shows whether a token is valid, so an invalid one is a failed
// authentication as on any other path.
func (sec *Security) isAnonymous(w http.ResponseWriter, r *http.Request) bool {
	inProcess := r.Context().Value(principalKey{}) != nil
	if sec.Verify == nil || inProcess || !slices.Contains(sec.SkipPaths, rawPath(r.URL)) {
		return false
	}
	token := BearerToken(r)
	if token == "" {
		return true
	}
	principal, err := sec.Verify(token)
	if err != nil {
		if sec.Failures.Fail(r.Context(), r.RemoteAddr, err.Error()) {
			w.Header().Set("Connection", "close")
		}
		return true
	}
	return !principal.Allows(AccessReadOnly)
}
