package server

import (
	"net/http"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// counts are the gateway's counters since its start.
type counts struct {
	connections, refusedConnections, violations atomic.Int64
	published, refusedPublications, wills       atomic.Int64
	delivered, skipped, fellBehind              atomic.Int64
}

// ServeMetrics responds with the gateway's metrics in Prometheus's text format.
func (g *Gateway) ServeMetrics(w http.ResponseWriter, _ *http.Request) {
	var up, clients, subscriptions, behind, queued, indexed, retained, retainedBytes int64
	var sessions, sessionBytes int
	if g.Health() == nil {
		up = 1
	}
	if b, _ := g.backends.Current(); b != nil {
		clients, subscriptions, behind, indexed = b.feed.counts()
		retained, retainedBytes = b.retained.counts()
		queued = b.queues.bytes.Load()
		sessions, sessionBytes = b.stored.counts()
	}
	// The output queues are charged to the budget at their limit. The metric counts their real size instead.
	accounts := int64(g.connectionBudget.Bytes() + g.budget.Bytes() - g.memory.queues)

	metrics := []gateway.Metric{
		gateway.Gauge("up", up, "1 while the gateway is healthy."),
		gateway.Gauge("clients", clients, "Connected clients."),
		gateway.Gauge("clients_behind", behind, "Connected clients that are behind the end of the log."),
		gateway.Gauge("subscriptions", subscriptions, "Subscriptions of connected clients, without shared ones."),
		gateway.Gauge("queued_bytes", queued, "Messages and other output that wait in memory for connected clients."),
		gateway.Gauge("index_bytes", indexed, "Filters and messages that are kept in memory for stored sessions."),
		gateway.Gauge("memory_bytes", accounts+queued+indexed+retainedBytes, "Memory that clients make the gateway hold."),
		gateway.Gauge("memory_bytes_max", int64(g.memory.total), "The bound of that memory."),
		gateway.Gauge("stored_sessions", int64(sessions), "Stored sessions that this gateway has seen."),
		gateway.Gauge("stored_session_bytes", int64(sessionBytes), "The size of their znodes."),
		gateway.Gauge("retained_messages", retained, "Retained messages."),
		gateway.Gauge("retained_bytes", retainedBytes, "Memory for retained messages."),
		gateway.Counter("connections_total", g.counts.connections.Load(), "Accepted CONNECT packets."),
		gateway.Counter("connections_refused_total", g.counts.refusedConnections.Load(), "Refused CONNECT packets."),
		gateway.Counter("protocol_errors_total", g.counts.violations.Load(), "Connections ended for a malformed or forbidden packet."),
		gateway.Counter("published_total", g.counts.published.Load(), "Publications written to their topics."),
		gateway.Counter("publications_refused_total", g.counts.refusedPublications.Load(), "Publications that were refused or failed."),
		gateway.Counter("wills_total", g.counts.wills.Load(), "Wills written to their topics."),
		gateway.Counter("delivered_total", g.counts.delivered.Load(), "PUBLISH packets sent to clients."),
		gateway.Counter("skipped_total", g.counts.skipped.Load(), "Deliveries left out as expired, too large or not authorized."),
		gateway.Counter("fell_behind_total", g.counts.fellBehind.Load(), "Times that a client's queue was full, so that it continued from the log."),
	}
	gateway.WriteMetrics(w, "vivarium_mqtt_", append(metrics, g.limits.Metrics()...))
}
