package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// Verification checks the target cluster against the source. A record's offset may differ between the two, so it relies
// on the journal that Copy has written, which maps each copied record's source offset to its target offset.
//
// There are two kinds of findings. A difference in data that was copied is an error, and the functions here return all
// such errors instead of stopping at the first. Data that Copy could not take along is "left behind": it is counted in
// copier.leftBehind, and the user may accept it.
//
// A "position" is a group's committed offset. A "handover" is a delayed message that Copy has passed to the target
// before it was due, so that it waits in both clusters.

// Verify reads both clusters, and changes nothing. It compares each record that was copied, and the settings,
// positions, delayed messages and queues as they are now. The error lists the differences, with only the first
// differing record of each partition. It also lists the data left behind, except the kinds in Config.Accept.
func Verify(ctx context.Context, cfg Config) (Summary, error) {
	return withCopier(ctx, cfg, verifying, func(ctx context.Context, c *copier) error {
		chosen, err := c.chosenTopics(ctx)
		if err != nil {
			return err
		}

		// The total is for progress reports.
		for _, p := range c.journal.partitions {
			if c.Topics(p.Topic) {
				c.offsetsTotal += p.targetEnd - p.targetStart
			}
		}
		for _, info := range chosen {
			c.topics[info.Name] = &topic{TopicInfo: info}
		}

		// A delayed message turns into a record when it is due. Reading the waiting messages before the records ensures
		// that each message is seen in at least one of its two forms.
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

		errs = append(errs, c.verifyHandovers(waiting)...)
		errs = append(errs, c.verifyPositions(ctx)...)
		c.reportGone()
		errs = append(errs, c.countHiddenGroups(ctx))
		errs = append(errs, c.countSecurity(ctx)) // ACLs, SCRAM users and quotas are never copied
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

	c.topics[source.Name].settings = s
	c.summary.Topics++
	return append(c.verifySettings(source.Name, &s), c.verifyRecords(ctx, source, target, &s)...)
}

// verifySettings returns an error for each differing setting that decides which records the topic keeps. Other
// differing settings are only left behind.
func (c *copier) verifySettings(topic string, s *settings) (errs []error) {
	for _, name := range slices.Sorted(maps.Keys(s.wantedSettings)) {
		want := s.wantedSettings[name]
		actual := s.targetSettings[name].Value
		if settingSatisfies(name, actual, want) {
			continue
		}

		values := fmt.Sprintf("%q in the source and %q in the target", want, actual)
		switch {
		case name == "retention.ms" && s.retentionLifted:
			errs = append(errs, fmt.Errorf("%s should be %q, and is %q in the target, which may delete unfinished records", name, want, actual))
		case slices.Contains(vitalSettings, name):
			errs = append(errs, fmt.Errorf("%s is %s", name, values))
		default:
			c.reportSettingLeft(topic, name, "it is "+values)
		}
	}
	return errs
}

// verifyRecords returns at most one error for each partition of a topic.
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
		if p == nil || wasRecreated(p.sourceID, source) || wasRecreated(p.targetID, target) {
			errs = append(errs, fmt.Errorf("partition %d was not copied with the state in %s", i, c.Dir))
			continue
		}
		allCopies := comparison{partition: p, from: p.targetStart, sourceRange: sourceRanges[i], targetRange: targetRange, settings: s}
		if err := c.verifyPartition(ctx, allCopies); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// verifyPartition compares the copied records of a partition, and adds their numbers to the summary.
func (c *copier) verifyPartition(ctx context.Context, p comparison) error {
	if err := c.fitMapToTarget(ctx, p); err != nil {
		return err
	}
	p.mapChecked = true // lets verifyPositions translate offsets of this partition

	equal, err := c.compare(ctx, p)
	c.summary.Partitions++
	c.summary.Records += equal
	c.summary.Removed += p.count() - equal // copied records that either cluster has removed since
	if err != nil {
		return err
	}

	if err := c.countBehind(ctx, p.partition, p.sourceRange); err != nil {
		return err
	}
	if p.compacted {
		return c.countReorderedKeys(ctx, p) // keys whose newest record differs between the clusters
	}
	return nil
}

// fitMapToTarget corrects the end of a partition's offset map, in memory only. Copy maps records before it sends them,
// so the offsets from confirmedEnd on are predictions that the target has not acknowledged.
func (c *copier) fitMapToTarget(ctx context.Context, p comparison) error {
	actualEnd := p.targetRange.to
	if actualEnd < p.confirmedEnd {
		return fmt.Errorf("partition %d ends at offset %d in the target, and was copied up to %d", p.Partition, actualEnd, p.confirmedEnd)
	}
	if c.journal.handovers.mayInterleave(p.partition) {
		// The target may have appended delayed messages at the predicted offsets. Only its records can tell.
		return c.reconcile(ctx, p.partition, p.sourceRange, p.targetRange)
	}
	p.truncate(min(actualEnd, p.targetEnd)) // forget the records that never arrived
	return nil
}

// countBehind adds a partition's lag to the summary: the source's offsets from the next record that Copy would take.
func (c *copier) countBehind(ctx context.Context, p *partition, sourceRange offsetRange) error {
	rest := c.newCursor(c.Source, p, offsetRange{max(sourceRange.from, p.sourceEnd()), sourceRange.to})
	defer rest.close()
	rest.skips = c.skipsRecord
	if r := rest.next(ctx); r != nil {
		c.summary.Behind += sourceRange.to - r.Offset
	}
	return rest.err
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
		committed, err := c.Target.CommittedOffsets(ctx, g.name)
		if err != nil {
			return append(errs, inTarget(err))
		}
		for tp, o := range want {
			_, isMarks := parseMarks(g.name, o)
			switch actual, ok := committed[tp]; {
			case !ok:
				errs = append(errs, fmt.Errorf("group %q has no position in %s in the target", g.name, tp))
			case isMarks && (actual.Offset != o.Offset || actual.Metadata != o.Metadata):
				errs = append(errs, fmt.Errorf("group %q marks other dead letters of %s as redriven or dropped in the target", g.name, tp))
			case actual.Offset != o.Offset:
				errs = append(errs, fmt.Errorf("group %q is at offset %d of %s in the target; its place in the source is offset %d there", g.name, actual.Offset, tp, o.Offset))
			case actual.Metadata != o.Metadata:
				errs = append(errs, fmt.Errorf("group %q has other metadata with its position in %s in the target", g.name, tp))
			default:
				c.summary.Positions++
			}
		}
	}
	return errs
}
