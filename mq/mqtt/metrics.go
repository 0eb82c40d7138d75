package mqtt

import (
	"net/http"
	"strconv"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// counts are the gateway's counters since its start.
type counts struct {
	connections, refusedConnections, violations atomic.Int64
	published, refusedPublications, wills       atomic.Int64
	delivered, skipped, fellBehind              atomic.Int64
}

// MetricsHandler serves the gateway's metrics in Prometheus's text format. Their names begin with vivarium_mqtt_.
func (g *Gateway) MetricsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var up, clients, subscriptions, behind, queued, retained, retainedBytes int64
		if g.Health() == nil {
			up = 1
		}
		if b, _, _ := g.backend(); b != nil {
			clients, subscriptions, behind = b.feed.counts()
			retained, retainedBytes = b.retained.counts()
			queued = b.feed.queuedBytes.Load()
		}
		var text []byte
		for _, m := range []struct {
			name, kind string
			value      int64
			help       string
		}{
			{"up", "gauge", up, "1 while the gateway is healthy."},
			{"clients", "gauge", clients, "Connected clients."},
			{"clients_behind", "gauge", behind, "Connected clients that are behind the end of the log."},
			{"subscriptions", "gauge", subscriptions, "Subscriptions of connected clients, without shared ones."},
			{"queued_bytes", "gauge", queued, "Messages that wait in memory, counted for each client."},
			{"retained_messages", "gauge", retained, "Retained messages."},
			{"retained_bytes", "gauge", retainedBytes, "Memory for retained messages."},
			{"connections_total", "counter", g.counts.connections.Load(), "Accepted CONNECT packets."},
			{"connections_refused_total", "counter", g.counts.refusedConnections.Load(), "Refused CONNECT packets."},
			{"protocol_errors_total", "counter", g.counts.violations.Load(), "Connections ended for a malformed or forbidden packet."},
			{"published_total", "counter", g.counts.published.Load(), "Publications written to their topics."},
			{"publications_refused_total", "counter", g.counts.refusedPublications.Load(), "Publications that were refused or failed."},
			{"wills_total", "counter", g.counts.wills.Load(), "Wills written to their topics."},
			{"delivered_total", "counter", g.counts.delivered.Load(), "PUBLISH packets sent to clients."},
			{"skipped_total", "counter", g.counts.skipped.Load(), "Deliveries left out as expired, too large or not authorized."},
			{"fell_behind_total", "counter", g.counts.fellBehind.Load(), "Times that a client's queue was full, so that it went on from the log."},
		} {
			text = promtext.AppendFamily(text, "vivarium_mqtt_"+m.name, m.kind, m.help)
			text = promtext.AppendSample(text, "vivarium_mqtt_"+m.name, "", strconv.FormatInt(m.value, 10))
		}
		w.Header().Set("Content-Type", promtext.ContentType)
		_, _ = w.Write(text) // the scraper has gone
	})
}
