package results

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A deleted or expired row stays in the brokers' files until its topic is compacted. By default that waits until half
// of the log is new, which may be never. So the topic gets a bound on that wait.

const (
	keyCompactionLag = "max.compaction.lag.ms"
	compactionLag    = 24 * time.Hour
	// boundTimeout keeps a cluster that cannot store the bound from holding Open up.
	boundTimeout = 10 * time.Second
)

var compactionLagText = strconv.FormatInt(compactionLag.Milliseconds(), 10)

// createTopic creates a missing topic with the bound, which takes no right to alter it. After a failure, table.Open
// creates the topic or reports why it cannot.
func createTopic(ctx context.Context, client *mq.Client, topic string) {
	if _, err := client.DescribeTopic(ctx, topic); errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		configs := map[string]string{"cleanup.policy": "compact", keyCompactionLag: compactionLagText}
		_ = client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Configs: configs})
	}
}

// boundCompactionLag gives the bound to an existing topic, unless that has a value of its own or inherits a lower one.
// The store works without the bound, so a failure is only logged.
func boundCompactionLag(ctx context.Context, client *mq.Client, topic string) {
	ctx, cancel := context.WithTimeout(ctx, boundTimeout)
	defer cancel()
	entries, err := client.DescribeTopicConfigs(ctx, topic)
	if errors.Is(err, mq.ErrTopicAuthorizationFailed) || slices.ContainsFunc(entries, isBound) { // it may well have the bound
		return
	}
	if err == nil {
		err = client.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: keyCompactionLag, Value: compactionLagText})
	}
	if err != nil {
		client.Logger().Warn("deleted and expired results may stay in the brokers' files without a bound", "topic", topic, "err", err,
			"cure", "set "+keyCompactionLag+"="+compactionLagText+" on the topic")
	}
}

func isBound(e mq.ConfigEntry) bool {
	millis, err := strconv.ParseInt(e.Value, 10, 64)
	isShort := err == nil && millis <= compactionLag.Milliseconds()
	return e.Name == keyCompactionLag && (isShort || e.Source == "DYNAMIC_TOPIC")
}
