package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// Verify reads both clusters, and changes nothing. It compares each record that was copied, and the settings,
// positions, delayed messages and queues as they are now. The error lists the differences, with only the first
// differing record of each partition. It also lists the data left behind, except the kinds in Config.Accept.
func Verify(ctx context.Context, cfg Config) (Summary, error) {
	return withCopier(ctx, cfg, true, func(ctx context.Context, c *copier) error {
		chosen, err := c.chosenTopics(ctx)
		if err != nil {
			return err
		}

		for _, p := range c.journal.partitions {
			if c.Topics(p.Topic) {
				c.offsetsTotal += p.targetEnd - p.targetStart
			}
		}
		for _, info := range chosen {
			c.topics[info.Name] = &topic{TopicInfo: info}
		}

		// Delayed messages are read before records, so that a message that is delivered in between is not missed.
		waiting, err := c.verifyDelayed(ctx)
		if err != nil {
			return err
		}

		var errs []error
		for _, info := range chosen {
			for _, err := range c.verifyTopic(ctx, info) {
				errs = append(errs, fmt.Errorf("topic %s: %w", info.Name, err))
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}

		errs = slices.Concat(errs, c.verifyHandovers(waiting), c.verifyPositions(ctx), []error{c.countSecurity(ctx)})
		for _, left := range c.leftBehind.list() {
			if !slices.Contains(c.Accept, left.Kind) {
				errs = append(errs, fmt.Errorf("%s; --accept %s allows that", left, left.Kind))
			}
		}
		return errors.Join(errs...)
	})
}

// verifyTopic compares a topic's partition count, settings and records in the two clusters.
func (c *copier) verifyTopic(ctx context.Context, source mq.TopicInfo) (errs []error) {
	c.beginStep("describing topic %s", source.Name)
	target, err := c.Target.DescribeTopic(ctx, source.Name)
	if err != nil {
		return []error{inTarget(err)}
	}
	if len(target.Partitions) != len(source.Partitions) {
		return []error{fmt.Errorf("it has %d partitions in the source and %d in the target", len(source.Partitions), len(target.Partitions))}
	}

	s, err := c.readSettings(ctx, target)
	if err != nil {
		return []error{err}
	}

	for _, name := range slices.Sorted(maps.Keys(s.wantedSettings)) {
		switch {
		case settingSatisfies(name, s.targetSettings[name].Value, s.wantedSettings[name]):
		case slices.Contains(vitalSettings, name):
			errs = append(errs, fmt.Errorf("%s is %q in the source and %q in the target", name, s.wantedSettings[name], s.targetSettings[name].Value))
		default:
			c.reportSettingLeft(source.Name, name, fmt.Sprintf("it is %q in the source and %q in the target", s.wantedSettings[name], s.targetSettings[name].Value))
		}
	}
	c.topics[source.Name].settings = s
	c.summary.Topics++
	return append(errs, c.verifyRecords(ctx, source, target, &s)...)
}

// verifyRecords compares the copied records of each partition, and adds their numbers to the summary.
func (c *copier) verifyRecords(ctx context.Context, source, target mq.TopicInfo, s *settings) (errs []error) {
	sourceRanges, err := offsetRanges(ctx, c.Source, source)
	if err != nil {
		return []error{inSource(err)}
	}

	targetRanges, err := offsetRanges(ctx, c.Target, target)
	if err != nil {
		return []error{inTarget(err)}
	}

	for i, targetRange := range targetRanges {
		p := c.journal.partitions[mq.TopicPartition{Topic: source.Name, Partition: int32(i)}]
		switch {
		case p == nil || wasRecreated(p.sourceID, source) || wasRecreated(p.targetID, target):
			errs = append(errs, fmt.Errorf("partition %d was not copied with the state in %s", i, c.Dir))
			continue
		case targetRange.to < p.confirmedEnd:
			errs = append(errs, fmt.Errorf("partition %d ends at offset %d in the target, and was copied up to %d", i, targetRange.to, p.confirmedEnd))
			continue
		}

		if !c.journal.handovers.mayInterleave(p) {
			p.truncate(min(targetRange.to, p.targetEnd))
		} else if err := c.reconcile(ctx, p, sourceRanges[i], targetRange); err != nil {
			errs = append(errs, err)
			continue
		}

		equal, err := c.compare(ctx, comparison{p, p.targetStart, sourceRanges[i], targetRange, s})
		if err == nil {
			err = c.countBehind(ctx, p, sourceRanges[i])
		}
		if err == nil && s.compacted {
			err = c.countOvertaken(ctx, p, sourceRanges[i], targetRange)
		}
		if err != nil {
			errs = append(errs, err)
		}

		p.mapChecked = true
		c.summary.Partitions++
		c.summary.Records += equal
		c.summary.Removed += p.count() - equal
	}
	return errs
}

// countBehind counts the source's offsets from the first record that has not been copied.
func (c *copier) countBehind(ctx context.Context, p *partition, sourceRange offsetRange) error {
	rest := c.newCursor(c.Source, p, offsetRange{max(sourceRange.from, p.sourceEnd()), sourceRange.to})
	defer rest.close()
	rest.skips = c.skipsRecord
	if r := rest.next(ctx); r != nil {
		c.summary.Behind += sourceRange.to - r.Offset
	}
	return rest.err
}

// countOvertaken counts the keys of a compacted partition whose newest records differ, because the target has delivered
// a delayed message in another place than the source. It looks at the records that both sides have been given.
func (c *copier) countOvertaken(ctx context.Context, p *partition, sourceRange, targetRange offsetRange) error {
	handovers := c.journal.handovers.inPartition(p.TopicPartition)
	inBoth := func(h *handover) bool { return h != nil && h.Source != undelivered && h.Target != undelivered }
	sourceFrom, targetFrom := sourceRange.to, p.targetEnd
	for _, h := range handovers.source.deliveredAt {
		if inBoth(h) {
			place, _ := p.toTarget(h.Source)
			sourceFrom = min(sourceFrom, h.Source)
			targetFrom = min(targetFrom, h.Target, place)
		}
	}

	if sourceFrom == sourceRange.to {
		return nil
	}
	source := c.newCursor(c.Source, p, offsetRange{max(sourceFrom, sourceRange.from), sourceRange.to})
	defer source.close()
	newest := map[string]string{} // the source's digests, by the keys of delayed messages
	for r := source.next(ctx); r != nil; r = source.next(ctx) {
		if _, copied := p.toTarget(r.Offset); inBoth(handovers.source.deliveredAt[r.Offset]) || (copied && newest[string(r.Key)] != "") {
			newest[string(r.Key)] = digestOf(r)
		}
	}

	target := c.newCursor(c.Target, p, offsetRange{max(targetFrom, targetRange.from), p.targetEnd})
	defer target.close()
	differing := map[string]bool{}
	for r := target.next(ctx); r != nil; r = target.next(ctx) {
		want := newest[string(r.Key)]
		switch {
		case want == "" || (!p.isCopy(r.Offset) && !inBoth(handovers.target.deliveredAt[r.Offset])):
		case want == digestOf(r):
			delete(differing, string(r.Key))
		default:
			differing[string(r.Key)] = true
		}
	}

	if len(differing) > 0 {
		c.leftBehind.add(Records, int64(len(differing)), "the newest values of keys in topic "+p.Topic,
			"the target has delivered a delayed message in another order than the source; "+startOverAdvice)
	}
	return cmp.Or(source.err, target.err)
}

// verifyPositions compares the progress of queues and consumer groups in the two clusters.
func (c *copier) verifyPositions(ctx context.Context) (errs []error) {
	groups, queues, err := c.readGroups(ctx)
	if err != nil {
		return []error{err}
	}

	for _, q := range queues {
		if err := c.verifyQueue(ctx, q); err != nil {
			errs = append(errs, err)
		}
	}

	for _, g := range groups {
		want := c.translatePositions(g)
		if len(want) == 0 {
			continue
		}
		c.beginStep("asking the target for the positions of group %q", g.name)
		has, err := c.Target.CommittedOffsets(ctx, g.name)
		if err != nil {
			return append(errs, inTarget(err))
		}
		for tp, o := range want {
			switch there, ok := has[tp]; {
			case !ok:
				errs = append(errs, fmt.Errorf("group %q has no position in %s in the target", g.name, tp))
			case there.Offset != o.Offset:
				errs = append(errs, fmt.Errorf("group %q is at offset %d of %s in the target; its place in the source is offset %d there", g.name, there.Offset, tp, o.Offset))
			case there.Metadata != o.Metadata:
				errs = append(errs, fmt.Errorf("group %q has other metadata with its position in %s in the target", g.name, tp))
			default:
				c.summary.Positions++
			}
		}
	}
	return errs
}
