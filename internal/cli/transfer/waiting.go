package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// A queue on Apache Kafka keeps its retries and delayed jobs in a waiting topic and in retry topics, from which workers
// delete what they have moved or finished. A queue on vivarium's brokers never reads those topics.

// waitingTopic matches such a topic's name. It captures the queue's name, and the queue's topic if that differs.
var waitingTopic = regexp.MustCompile(`^(.+)\.vivarium-(?:waiting|retry)(?:\.(.+?))??(?:\.priority\d+)?$`)

// checkWaitingJobs counts the jobs in such topics as left behind, if they or their queue's topic are chosen. Unless
// that is accepted, it refuses a single pass before it begins. With Config.Follow the source's workers still run.
func (c *copier) checkWaitingJobs(ctx context.Context, topics []mq.TopicInfo) error {
	c.leftBehind.resetKind(Waiting)
	refuses := !c.verifyOnly && !c.Follow && !slices.Contains(c.Accept, Waiting)
	for _, t := range topics {
		m := waitingTopic.FindStringSubmatch(t.Name)
		chosen := m != nil && (c.Topics(t.Name) || c.Topics(cmp.Or(m[2], m[1])))
		if !chosen {
			continue
		}

		jobs, err := c.countWaitingJobs(ctx, t)
		if err != nil {
			return inSource(err)
		}
		if jobs == 0 {
			continue
		}
		left := Left{Kind: Waiting, Count: jobs, What: fmt.Sprintf("retries and delayed jobs of queue %q in topic %s", m[1], t.Name)}
		left.Why = "they may never run in the target; let the source's workers finish and delete them"
		if refuses {
			return fmt.Errorf("nothing is copied, since this would be %s; --accept %s allows that", left, Waiting)
		}
		c.leftBehind.add(left.Kind, left.Count, left.What, left.Why)
	}
	return nil
}

// levelSuffix ends the name of a priority's retry topic, and is no part of its group's name.
var levelSuffix = regexp.MustCompile(`\.priority\d+$`)

// countWaitingJobs counts a topic's records, without the retries that are known to be finished.
func (c *copier) countWaitingJobs(ctx context.Context, t mq.TopicInfo) (jobs int64, _ error) {
	c.beginStep("asking the source for the offsets of topic %s", t.Name)
	ranges, err := offsetRanges(ctx, c.Source, t)
	if err != nil {
		return 0, err
	}
	states, err := c.Source.ShareStates(ctx, levelSuffix.ReplaceAllString(t.Name, ""))
	if _, refused := errors.AsType[mq.Error](err); err != nil && !refused { // a waiting topic has no share group
		return 0, err
	}

	for i, r := range ranges {
		start := states[mq.TopicPartition{Topic: t.Name, Partition: int32(i)}].Start
		jobs += max(r.to-max(r.from, start), 0)
	}
	return jobs, nil
}
