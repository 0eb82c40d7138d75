package transfer

import (
	"cmp"
	"context"
	"regexp"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// With mq.ClientConfig.RetryTopics, a queue on Apache Kafka keeps its retries and delayed jobs in a waiting topic, from
// which workers delete what they have moved. A queue on vivarium's brokers never reads that topic.

// waitingTopic matches a waiting topic's name. It captures the queue's name, and the queue's topic if that differs.
var waitingTopic = regexp.MustCompile(`^(.+)\.vivarium-waiting(?:\.(.+))?$`)

// warnOfWaitingJobs warns of each waiting topic that has records, if it or its queue's topic is chosen.
func (c *copier) warnOfWaitingJobs(ctx context.Context, topics []mq.TopicInfo) error {
	for _, t := range topics {
		m := waitingTopic.FindStringSubmatch(t.Name)
		chosen := m != nil && (c.Topics(t.Name) || c.Topics(cmp.Or(m[2], m[1])))
		if !chosen {
			continue
		}

		c.beginStep("asking the source for the offsets of topic %s", t.Name)
		ranges, err := offsetRanges(ctx, c.Source, t)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(ranges, func(r offsetRange) bool { return r.from < r.to }) {
			c.warn("jobs still wait for a retry or a delay, and may never run in the target; let the source's workers finish them, and copy again",
				"queue", m[1], "topic", t.Name)
		}
	}
	return nil
}
