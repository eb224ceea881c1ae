package api

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"

	"queen/broker/service"
)

// scraper produces the text of /metrics/prometheus.
type scraper struct {
	server   *server
	registry *prometheus.Registry // the server's own metrics, except for those of consumer groups
	reports  reportBuilder
	failing  atomic.Bool // a collector failed in the last scrape, and that has been logged
}

func newScraper(s *server) (*scraper, error) {
	registry := prometheus.NewRegistry()
	if err := errors.Join(registry.Register(s.brokerMetrics()), registry.Register(s.latency)); err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	return &scraper{server: s, registry: registry, reports: reportBuilder{now: s.shared.Now}}, nil
}

// scrape returns the current metrics. Concurrent scrapes share one text, so the caller must not
// modify it. An anonymous scrape has no series that names a tenant, a queue or a group.
func (sc *scraper) scrape(anonymous bool) ([]byte, error) {
	return sc.reports.get(strconv.FormatBool(anonymous), func() ([]byte, error) {
		var text bytes.Buffer
		for _, family := range sc.gather(anonymous) {
			if anonymous {
				family.Metric = slices.DeleteFunc(family.Metric, hasName)
			}
			if len(family.Metric) == 0 {
				continue
			}
			if _, err := expfmt.MetricFamilyToText(&text, family); err != nil {
				return nil, err
			}
		}

		return text.Bytes(), nil
	})
}

// gather returns the metric families of one scrape. If a collector fails, only its own series are
// missing, because operators need the other metrics most when something is broken.
func (sc *scraper) gather(anonymous bool) []*dto.MetricFamily {
	var groups []*dto.MetricFamily
	complete := false
	if !anonymous {
		groups, complete = sc.server.groupMetrics()
	}

	gatherers := prometheus.Gatherers{
		sc.registry,
		prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return groups, nil }),
	}
	families, err := gatherers.Gather()

	// The other gatherers have checked and sorted their series. With 10,000 queues, doing that again is slow.
	for _, other := range sc.server.opts.Gatherers {
		more, otherErr := other.Gather()
		families = append(families, more...)
		err = errors.Join(err, otherErr)
	}
	slices.SortFunc(families, func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })

	wasFailing := sc.failing.Swap(err != nil)
	if err != nil && !wasFailing {
		// The error has a line for each rejected series, and there may be thousands.
		sc.server.shared.Log.Warn().Str("error", fmt.Sprintf("%.1000s", err)).Msg("some metrics could not be collected")
	}

	incomplete := newGauge("queen_metrics_incomplete",
		"1 if this scrape lacks series, otherwise 0. The scrape had no token, "+
			"there are too many consumer groups, or a collector failed.")
	addSeries(incomplete, nil, boolToFloat(!complete || err != nil))
	return append(families, incomplete)
}

func newGauge(name, help string) *dto.MetricFamily {
	return &dto.MetricFamily{Name: &name, Help: &help, Type: dto.MetricType_GAUGE.Enum()}
}

func newCounterFamily(name, help string) *dto.MetricFamily {
	return &dto.MetricFamily{Name: &name, Help: &help, Type: dto.MetricType_COUNTER.Enum()}
}

// addSeries adds a series to a gauge or a counter.
func addSeries(family *dto.MetricFamily, labels []*dto.LabelPair, value float64) {
	series := &dto.Metric{Label: labels}
	if family.GetType() == dto.MetricType_COUNTER {
		series.Counter = &dto.Counter{Value: &value}
	} else {
		series.Gauge = &dto.Gauge{Value: &value}
	}
	family.Metric = append(family.Metric, series)
}

// hasName reports whether a series names a tenant, a queue or a group.
func hasName(series *dto.Metric) bool {
	return slices.ContainsFunc(series.Label, func(l *dto.LabelPair) bool {
		return l.GetName() == "tenant" || l.GetName() == "queue" || l.GetName() == "group"
	})
}

// isAnonymous reports whether a request that needs an access level was admitted only because its path
// needs no token. The response reveals whether a token is valid, so the route could be used to
// guess tokens. An invalid token therefore counts as a failed authentication, as on any other path.
func (sec *Security) isAnonymous(w http.ResponseWriter, r *http.Request, level service.Access) bool {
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
		e := service.CredentialsError(err)
		if !e.Retriable() && sec.Failures.Fail(r.Context(), r.RemoteAddr, e.LogText()) {
			w.Header().Set("Connection", "close")
		}
		return true
	}
	return !principal.Allows(level) || principal.Queues != nil
}
