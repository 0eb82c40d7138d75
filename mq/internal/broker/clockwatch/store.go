package clockwatch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// The periods in which a clock was suspect (see package slowclock) must outlast a restart. So the znode
// zklayout.ClocksPath has a slowclock.Record for each broker. From its own record, a starting broker learns that its
// clock has gone back. From the other records it learns which timestamps to distrust when it takes over partitions.
// Each broker changes only its own record, by a conditional write.
//
// A date is a reading of the wall clock. A record has the highest trusted date so far (Reached), and the periods of the
// current suspicion (Open) and of earlier ones (Closed).

const (
	// savePeriod is how often a broker saves its date, and suspectSavePeriod how often while its clock is suspect.
	savePeriod        = 10 * time.Minute
	suspectSavePeriod = time.Minute
	// saveTimeout bounds a save, which holds up the comparison of clocks or a shutdown.
	saveTimeout = time.Second
	// dateMax bounds the numbers of a record, so that no sum overflows.
	dateMax = 1 << 56
)

// records is the content of the znode, by broker.
type records map[int32]slowclock.Record

func decodeRecords(data []byte) (records, error) {
	var all records
	if err := json.Unmarshal(data, &all); err != nil {
		return nil, err
	}

	for id, r := range all {
		valid := inRange(r.Date, r.Reached, r.CorrectedAt)
		for _, p := range slices.Concat(r.Open, r.Closed) {
			valid = valid && inRange(p.From, p.To, p.Lag)
		}
		if !valid {
			return nil, fmt.Errorf("a date of broker %d is out of range", id)
		}
	}
	return all, nil
}

func inRange(numbers ...int64) bool {
	return slices.Min(numbers) > -dateMax && slices.Max(numbers) < dateMax
}

// savedRecord describes the last save.
type savedRecord struct {
	at      time.Time
	history *slowclock.History
}

// Join reads the records in a new session, and follows them from then on. The broker calls it before it registers.
// lastStart is the date of the broker's last registration, or 0. It stands in for the record that an earlier release
// has not saved.
func (w *Watch) Join(ctx context.Context, client *zk.Client, lastStart int64) error {
	err := client.AddWatch(ctx, zklayout.ClocksPath, zk.WatchPersistent, func(zk.Event) { w.rereadSoon() })
	if err != nil {
		return err
	}
	all, _, err := w.read(ctx, client)
	if err != nil {
		return err
	}

	own, ok := all[w.cfg.BrokerID]
	if !ok {
		own.Reached = lastStart
	}
	w.cfg.Clock.Resume(own)
	w.learnFromPeers(all)

	// Save the suspicion before the clock stamps any data. If that fails, as on a full disk, the broker still starts.
	if w.cfg.Clock.History().Suspect() {
		w.saveOrWarn(ctx, client)
	}
	w.client.Store(client)
	wake.Up(w.recordsChanged) // for a save that is due, and for an event that has come meanwhile
	return nil
}

// Leave saves the broker's last date.
func (w *Watch) Leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()

	if client := w.client.Load(); client != nil && client.WhileConnected().Err() == nil {
		w.saveOrWarn(ctx, client)
	}
}

func (w *Watch) rereadSoon() {
	w.mustReread.Store(true)
	wake.Up(w.recordsChanged)
}

// syncRecords reads the records if they have changed, and saves this broker's if that is due. After a failure the next
// call tries again.
func (w *Watch) syncRecords() {
	client := w.client.Load()
	if client == nil || client.WhileConnected().Err() != nil {
		return
	}
	if !w.mustReread.Load() && !w.saveDue() {
		return
	}
	ctx, cancel := context.WithTimeout(w.ctx, saveTimeout)
	defer cancel()

	if w.mustReread.Swap(false) {
		all, _, err := w.read(ctx, client)
		if err != nil {
			w.mustReread.Store(true)
			return
		}
		w.learnFromPeers(all)
	}
	if w.saveDue() {
		w.saveOrWarn(ctx, client)
	}
}

func (w *Watch) saveDue() bool {
	last := w.saved.Load()
	switch history := w.cfg.Clock.History(); {
	case !w.cfg.Clock.Compared(): // the date is not trusted before the first comparison of clocks
		return false
	case last == nil || last.history != history: // a History is immutable, so a new pointer means a change
		return true
	case history.Suspect():
		return time.Since(last.at) >= suspectSavePeriod
	default:
		return time.Since(last.at) >= savePeriod && !w.cfg.Pace.Resting() // only a test's cluster ever rests
	}
}

// saveOrWarn saves the record. It logs a failure if the clock is suspect, since a restart would forget the suspicion.
func (w *Watch) saveOrWarn(ctx context.Context, client *zk.Client) {
	err := w.save(ctx, client)
	if err != nil && w.ctx.Err() == nil && w.cfg.Clock.History().Suspect() {
		w.cfg.Logger.Warn("the broker cannot save that its clock may be slow; after a restart, new waits may end early", "err", err,
			"cure", "correct the clock, and check that a majority of the ZooKeeper servers runs")
	}
}

// noZnode is the version that read returns for a missing znode.
const noZnode = -1

// read returns the records and the znode's version. A damaged znode counts as empty, and the next save replaces it.
func (w *Watch) read(ctx context.Context, client *zk.Client) (records, int32, error) {
	data, stat, err := client.Get(ctx, zklayout.ClocksPath)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, noZnode, nil
	}
	if err != nil {
		return nil, 0, err
	}

	all, err := decodeRecords(data)
	if err != nil {
		w.cfg.Logger.Warn("the saved dates of the brokers' clocks are ignored", "znode", zklayout.ClocksPath, "err", err)
	}
	return all, stat.Version, nil
}

// learnFromPeers passes the other brokers' records to the clock. It returns the clock's own record as of now.
func (w *Watch) learnFromPeers(all records) (own slowclock.Record) {
	var peers []slowclock.Record
	for id, r := range all {
		if w.cfg.Image().Brokers[id] == nil {
			r.Open = nil // a suspicion that still goes on counts only while its broker is registered
		}
		if id != w.cfg.BrokerID {
			peers = append(peers, r)
		}
	}
	return w.cfg.Clock.Learn(peers)
}

// save writes this broker's record.
func (w *Watch) save(ctx context.Context, client *zk.Client) error {
	for {
		all, version, err := w.read(ctx, client)
		if err != nil {
			return err
		}

		saved := &savedRecord{at: time.Now(), history: w.cfg.Clock.History()}
		own := w.learnFromPeers(all)
		next := records{}
		maps.Copy(next, all)
		next[w.cfg.BrokerID] = own
		data, err := json.Marshal(next)
		if err != nil {
			return err
		}

		op := zk.SetOp(zklayout.ClocksPath, data, version)
		if version == noZnode {
			op = zk.CreateOp(zklayout.ClocksPath, data, zk.Persistent, w.cfg.ACL(zklayout.ClocksPath)...)
		}
		_, err = client.Do(ctx, op)
		if errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNodeExists) {
			continue // another broker has saved its record meanwhile
		}
		if err != nil {
			return err
		}
		w.saved.Store(saved)
		return nil
	}
}
