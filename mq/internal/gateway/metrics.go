package gateway

import (
	"net/http"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// Metric is one sample. The samples of a family differ in their labels, and follow one another.
type Metric struct {
	name, kind string
	value      int64
	help       string
	labels     promtext.Labels
}

// Gauge returns a metric that may rise and fall.
func Gauge(name string, value int64, help string) Metric {
	return Metric{name: name, kind: "gauge", value: value, help: help}
}

// Counter returns a metric that only rises.
func Counter(name string, value int64, help string) Metric {
	return Metric{name: name, kind: "counter", value: value, help: help}
}

// WriteMetrics responds with metrics in Prometheus's text format. Their names get a prefix such as "vivarium_mqtt_".
func WriteMetrics(w http.ResponseWriter, prefix string, metrics []Metric) {
	var text []byte
	for i, m := range metrics {
		if i == 0 || metrics[i-1].name != m.name {
			text = promtext.AppendFamily(text, prefix+m.name, m.kind, m.help)
		}
		text = promtext.AppendSample(text, prefix+m.name, m.labels, strconv.FormatInt(m.value, 10))
	}
	w.Header().Set("Content-Type", promtext.ContentType)
	_, _ = w.Write(text) // the scraper has gone
}
