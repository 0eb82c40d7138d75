package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/backup/restore"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Brokers keep appending while a backup reads, so an attempt first fixes an end offset for every log: the cut. It
// accepts the cut only if each partition's leader epoch matches the snapshot of the znodes.
//
//  1. Begin: the brokers pin their logs.
//  2. Hold: the leaders pause appends.
//  3. Snapshot: one broker takes a snapshot of the znodes.
//  4. Cut: the leaders report their log ends, and resume appends.
//  5. The attempt copies the znodes, and then each log up to its end in the cut.

// attempt takes one cut and reads it. Package backupwire has the steps, and why they give a consistent cut.
type attempt struct {
	client *mq.Client
	out    *backupfile.Writer
	cfg    *Config
	number int // how many attempts came before

	brokers     []*broker // the brokers that have pinned their logs
	catalog     *restore.Catalog
	cutAccepted bool // the cut is consistent, and its records are being read
}

// section is a partition of the cut.
type section struct {
	restore.Section
	leader *broker
	log    backupwire.Log
}

// run writes one cut. It closes its connections when it returns, which releases what the brokers hold for it.
func (a *attempt) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	leaders, err := a.begin(ctx)
	if err != nil {
		return err
	}

	znodeBroker := a.brokers[a.number%len(a.brokers)] // each attempt tries another broker
	// A broker whose ensemble runs in other processes must first read the znodes into its memory.
	if err := znodeBroker.awaitZnodeCopy(); err != nil {
		return err
	}
	if err := errors.Join(onEachBroker(leaders, (*broker).holdAppends)...); err != nil {
		return err
	}

	header, err := requestJSON[backupfile.Header](znodeBroker, backupwire.Args{Op: backupwire.Snapshot})
	if err != nil {
		return err
	}
	if err := errors.Join(onEachBroker(leaders, (*broker).readLogEnds)...); err != nil {
		return err
	}
	if err := a.copyZnodes(znodeBroker, &header); err != nil {
		return err
	}

	sections, err := a.matchSections()
	if err != nil {
		return err
	}
	a.cutAccepted = true
	offsetsCopied := int64(0)
	for i := range sections {
		if err := a.copySection(&sections[i], offsetsCopied); err != nil {
			return fmt.Errorf("reading %s-%d: %w", sections[i].Topic, sections[i].Partition, err)
		}
		offsetsCopied += sections[i].End - sections[i].Start
	}
	return nil
}

// onEachBroker calls ask for all brokers at once.
func onEachBroker(brokers []*broker, ask func(*broker) error) []error {
	errs := make([]error, len(brokers))
	var wg sync.WaitGroup
	for i, b := range brokers {
		wg.Go(func() { errs[i] = ask(b) })
	}
	wg.Wait()
	return errs
}

// begin asks the brokers to pin their logs, and returns those that lead partitions. A broker that leads none may be
// unreachable.
func (a *attempt) begin(ctx context.Context) (leaders []*broker, _ error) {
	cfg := a.client.Config()
	asking, cancel := context.WithTimeout(ctx, cfg.RequestTimeout)
	defer cancel()
	cluster, err := a.client.Cluster(asking)
	if errors.Is(err, mq.ErrClosed) {
		return nil, fatalError{err}
	} else if err != nil {
		return nil, err
	}

	var all []*broker
	for _, b := range cluster.Brokers {
		all = append(all, &broker{BrokerInfo: b})
	}
	args := backupwire.Args{Op: backupwire.Begin, KeepMillis: max(a.cfg.KeepMax.Milliseconds(), 1), KeepBytes: a.cfg.KeepBytesMax}
	errs := onEachBroker(all, func(b *broker) (err error) {
		if err := b.connect(ctx, &cfg); err != nil {
			return err
		}
		b.beginResponse, err = requestJSON[backupwire.Begun](b, args)
		return err
	})

	for i, b := range all {
		if _, isFatal := errors.AsType[fatalError](errs[i]); isFatal {
			return nil, errs[i]
		} else if errs[i] == nil {
			a.brokers = append(a.brokers, b)
		}
	}
	if len(a.brokers) == 0 {
		return nil, cmp.Or(errors.Join(errs...), errors.New("the cluster has no brokers"))
	}
	return a.findLeaders(errs)
}

// findLeaders returns the brokers that any response to Begin names as a leader. Each must have pinned its logs.
// beginErrs are the errors of Begin, which explain a leader's absence.
func (a *attempt) findLeaders(beginErrs []error) (leaders []*broker, _ error) {
	for _, b := range a.brokers {
		if b.beginResponse.Missing != "" {
			return nil, fmt.Errorf("%s has no leader that serves it", b.beginResponse.Missing)
		}
		for _, id := range b.beginResponse.Leaders {
			leader := a.broker(id)
			if leader == nil {
				return nil, errors.Join(append(beginErrs, fmt.Errorf("broker %d leads partitions, but does not take part in the backup", id))...)
			}
			if !slices.Contains(leaders, leader) {
				leaders = append(leaders, leader)
			}
		}
	}
	return leaders, nil
}

// broker returns a broker that has pinned its logs, or nil.
func (a *attempt) broker(id int32) *broker {
	if i := slices.IndexFunc(a.brokers, func(b *broker) bool { return b.ID == id }); i >= 0 {
		return a.brokers[i]
	}
	return nil
}

// asFatal makes an error fatal, and returns nil for nil. It is for errors in writing the stream, which no retry
// repairs.
func asFatal(err error) error {
	if err != nil {
		return fatalError{err}
	}
	return nil
}

func (a *attempt) copyZnodes(znodeBroker *broker, h *backupfile.Header) error {
	a.catalog = restore.NewCatalog(h)
	if err := backupfile.JSON(a.out, backupfile.KindHeader, h); err != nil {
		return asFatal(err)
	}
	for {
		znodes, err := znodeBroker.request(backupwire.Args{Op: backupwire.Znodes})
		if err != nil || len(znodes) == 0 {
			return err
		}
		catalogErr := backupfile.EachZnode(znodes, a.catalog.AddZnode)
		writeErr := a.out.Frame(backupfile.KindZnodes, znodes)
		if err := cmp.Or(catalogErr, writeErr); err != nil {
			return asFatal(err)
		}
	}
}

// matchSections finds each partition of the znodes in the cut of its leader. The internal topics come first, because a
// pinned log is not compacted, and they need compaction most.
func (a *attempt) matchSections() ([]section, error) {
	var internal, others []section
	for _, name := range slices.Sorted(maps.Keys(a.catalog.Topics)) {
		t := a.catalog.Topics[name]
		for i := range int32(len(t.Replicas)) {
			state, hasState := t.States[i]
			part := backupwire.Part{Topic: t.ID, Index: i}
			if !hasState {
				// Such a partition has never had a leader, and so has no records. If a broker has its log nevertheless,
				// the state znode was deleted while the znodes were read.
				if slices.ContainsFunc(a.brokers, func(b *broker) bool { _, listed := b.logs[part]; return listed }) {
					return nil, fmt.Errorf("%s-%d is being deleted", name, i)
				}
				continue
			}

			s := section{leader: a.broker(state.Leader)}
			if s.leader == nil || s.leader.logs == nil { // only the brokers that were asked in step 4 have logs
				return nil, fmt.Errorf("%s-%d has no leader that took part in the cut", name, i)
			}
			// A partition that was created during the pause is not listed. The zero Log is right for it: it is empty,
			// and in leader epoch 0.
			s.log = s.leader.logs[part]
			if s.log.Problem != "" || s.log.Epoch != state.LeaderEpoch {
				return nil, fmt.Errorf("%s-%d: %s", name, i, cmp.Or(s.log.Problem, "its leader has changed"))
			}

			s.Section = restore.Section{Topic: name, Partition: i, Start: s.log.Start, End: s.log.End}
			a.catalog.AddSection(&s.Section)
			if topicname.Internal(name) {
				internal = append(internal, s)
			} else {
				others = append(others, s)
			}
		}
	}
	return append(internal, others...), nil
}

// copySection writes a partition. done is the number of offsets in the partitions that are already written.
func (a *attempt) copySection(s *section, done int64) (err error) {
	described := s.Section
	if s.log.HasProducers {
		if described.Producers, err = s.leader.request(backupwire.Args{Op: backupwire.Producers, Part: s.log.Part}); err != nil {
			return err
		}
	}
	if err := backupfile.JSON(a.out, backupfile.KindPartition, &described); err != nil {
		return asFatal(err)
	}

	for next := s.Start; next < s.End; {
		batches, err := s.leader.request(backupwire.Args{Op: backupwire.Batches, Part: s.log.Part, From: next})
		if err != nil {
			return err
		}
		if len(batches) == 0 {
			return fmt.Errorf("broker %d has no batch at offset %d", s.leader.ID, next)
		}
		if next, err = s.Follow(next, batches); err != nil { // checks the offsets, and steps past the batches
			return err
		}

		// To save a copy, the writer keeps the connection's buffer, and the connection gets a free one in exchange.
		free, err := a.out.Take(backupfile.KindBatches, batches)
		s.leader.conn.SwapBuffer(free)
		if err != nil {
			return asFatal(err)
		}

		a.catalog.Info.BatchBytes += int64(len(batches))
		if a.cfg.Progress != nil {
			a.cfg.Progress(done+next-s.Start, a.catalog.Info.Offsets)
		}
	}
	return nil
}

func requestJSON[T any](b *broker, args backupwire.Args) (value T, err error) {
	body, err := b.request(args)
	if err != nil {
		return value, err
	}
	err = json.Unmarshal(body, &value)
	return value, err
}
