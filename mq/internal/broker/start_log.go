package broker

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/peer"
)

// logRecovered says of each topic what the broker has found in the logs that it had not closed. Call it before the broker registers, when they change.
func (b *Broker) logRecovered() {
	for _, name := range slices.Sorted(slices.Values(b.host.hostedTopics())) {
		partitions, offsets, unclean := b.host.ofTopic(name), int64(0), false
		for _, p := range partitions {
			offsets, unclean = offsets+p.log.LEO()-p.log.LogStart(), unclean || p.log.Unclean()
		}
		if unclean {
			b.cfg.Logger.Info("recovered after an abrupt end", "topic", name, "partitions", len(partitions), "offsets", offsets)
		}
	}
}

// logListening says where clients find the broker.
func (b *Broker) logListening() {
	for _, l := range b.bound {
		b.cfg.Logger.Info("listening", "listener", l.cfg.Name, "address", l.nl.Addr().String(), "advertised", peer.HostPort(l.host, l.port),
			"after", time.Since(b.began).Round(time.Millisecond))
	}
}
