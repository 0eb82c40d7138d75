package gateway

import (
	"net/http"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// Metric is a family with one sample.
type Metric struct {
	name, kind string
	value      int64
	help       string
}

// Gauge returns a metric that may rise and fall.
func Gauge(name string, value int64, help string) Metric { return Metric{name, "gauge", value, help} }

// Counter returns a metric that only rises.
func Counter(name string, value int64, help string) Metric {
	return Metric{name, "counter", value, help}
}

// WriteMetrics responds with metrics in Prometheus's text format. Their names get a prefix such as "vivarium_mqtt_".
func WriteMetrics(w http.ResponseWriter, prefix string, metrics []Metric) {
	var text []byte
	for _, m := range metrics {
		text = promtext.AppendFamily(text, prefix+m.name, m.kind, m.help)
		text = promtext.AppendSample(text, prefix+m.name, "", strconv.FormatInt(m.value, 10))
	}
	w.Header().Set("Content-Type", promtext.ContentType)
	_, _ = w.Write(text) // the scraper has gone
}
