package dircheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A replica without another copy can only be repaired from its own files, while its broker is stopped. Invariant: the
// report of the losses, and a copy of each original file, are on the disk before that file changes.
//
//  1. plan reads the broker's own files and all partitions, and changes nothing. For each damaged partition it makes a
//     salvage: a plan for keeping what is intact. In the mode Plan, the repair ends here.
//  2. apply writes the report, and repairs the partitions that have directories of their own. Then it repairs the
//     journal, the log in which package packfs keeps small partitions together.
//  3. The repair cannot write to ZooKeeper. So apply leaves a consent, a file that tells the next start what the
//     operator allows: for example, that the last in-sync replica may serve with the records that it has.

// reportFile holds a repair's Damage and Lost. It lies beside the copies of the original files.
const reportFile = "report.txt"

// Report says what a repair has found and done. Its fields are documented at mq.DataDirRepair.
type Report struct {
	Damage []string // what the repair mends
	Lost   []string // the records that it gives up
	Left   []string // what it cannot mend
	Aside  string   // the directory with the report and the original files
	Notes  []string // what is no damage
}

// repair is one call of Repair.
type repair struct {
	Report
	ctx     context.Context
	disk    vfs.FS
	root    string
	mode    Mode
	process process // the brokers and ZooKeeper servers whose directories lie beside root
	// earlierConsent is the consent of an earlier repair, and consent the one that this repair leaves.
	earlierConsent, consent logdir.Consent
	endedCleanly            bool // the broker ended gracefully
	redoDamage              error
	// partitionsMayHaveMoved says that the saved high watermarks may name a partition that is in another directory now.
	partitionsMayHaveMoved bool
	topicNames             map[zklayout.ID]string
	watermarks             map[logdir.Key]int64              // the saved high watermarks
	journal                *packfs.Salvaged                  // nil if there is none
	diskSalvages           map[logdir.Key]*partition.Salvage // the plans for damaged partitions with directories of their own
	journalSalvages        []*partition.Salvage              // the plans for damaged partitions in the journal
	discard                []string                          // damaged files that the broker can do without, relative to root
}

// Repair lists the damage in a stopped broker's data directory. With apply it then keeps what is intact.
func Repair(ctx context.Context, disk vfs.FS, dir string, apply bool) (Report, error) {
	mode := Plan
	if apply {
		mode = Apply
	}
	return repairBroker(ctx, disk, dir, mode, process{})
}

// repairBroker repairs one broker's directory. p lists the servers and brokers beside it, and is zero if there are
// none.
func repairBroker(ctx context.Context, disk vfs.FS, dir string, mode Mode, p process) (_ Report, err error) {
	r := &repair{ctx: ctx, disk: disk, root: filepath.Clean(dir), mode: mode, process: p, diskSalvages: map[logdir.Key]*partition.Salvage{}}
	if err := p.refuseMode(mode); err != nil {
		return Report{}, err
	}

	if err := logdir.CheckVersion(disk, dir); err != nil {
		return Report{}, err
	}
	names, err := r.listRoot(dir)
	if err != nil {
		return Report{}, err
	}

	apply := mode != Plan
	takeLock := vfs.LockShared
	if apply {
		restoreOwner := owner.Keep(disk, dir) // files that the superuser creates go to the directory's owner
		defer func() { err = errors.Join(err, restoreOwner()) }()
		takeLock = vfs.Lock
	}

	unlock, err := lockIfPresent(takeLock, disk, r.root)
	if errors.Is(err, vfs.ErrLocked) {
		return Report{}, fmt.Errorf("%s is in use: stop its broker first: %w", dir, err)
	}
	if err != nil {
		return Report{}, err
	}
	defer unlock()

	r.endedCleanly = slices.Contains(names, cleanFile)
	r.topicNames = logdir.TopicNames(disk, dir)
	r.earlierConsent = logdir.ReadConsent(disk, dir)
	r.consent = r.earlierConsent
	r.partitionsMayHaveMoved = !r.endedCleanly && slices.Contains(names, movesFile)
	if err := r.replay(); err != nil {
		return r.Report, err
	}
	if err := r.plan(); err != nil {
		return r.Report, err
	}
	if !apply || len(r.Damage) == 0 {
		return r.Report, nil
	}
	err = r.apply()
	return r.Report, err
}

// listRoot returns the names in dir, and fails if that is no broker's directory. A directory that the cluster lists as
// a member may be empty or gone. An applied repair creates it again.
func (r *repair) listRoot(dir string) ([]string, error) {
	names, err := r.disk.ReadDir(dir)
	sameName := func(broker string) bool { return filepath.Base(broker) == filepath.Base(r.root) }
	isMember := r.process.hasMembersFile && slices.ContainsFunc(r.process.brokers, sameName)
	if isMember && errors.Is(err, fs.ErrNotExist) {
		if r.mode == Plan {
			return nil, nil
		}
		return nil, remake(r.disk, r.root)
	}
	if err != nil {
		return nil, err
	}

	hasBrokerFiles := slices.Contains(names, identityFile) || (slices.Contains(names, topicsDir) && slices.Contains(names, lockFile))
	if !hasBrokerFiles && !isMember {
		return nil, fmt.Errorf("%s is not a broker's data directory", dir)
	}
	return names, nil
}

// remake creates a broker's directory that is gone, for the owner of the directory above it.
func remake(disk vfs.FS, dir string) error {
	restoreOwner := owner.Keep(disk, dir)
	return errors.Join(vfs.MakeDir(disk, filepath.Join(dir, topicsDir)), restoreOwner())
}

func (r *repair) path(names ...string) string { return filepath.Join(r.root, path.Join(names...)) }

func partitionName(key logdir.Key) string {
	return path.Join(key.Topic.String(), strconv.Itoa(int(key.Index)))
}

// parsePartitionName is the inverse of partitionName.
func parsePartitionName(name string) (logdir.Key, bool) {
	topic, index, _ := strings.Cut(name, "/")
	id, badID := zklayout.ParseID(topic)
	i, badIndex := strconv.ParseUint(index, 10, 31)
	return logdir.Key{Topic: id, Index: int32(i)}, badID == nil && badIndex == nil
}

// plan fills in the Report, the salvages and the consent.
func (r *repair) plan() error {
	if err := r.planOwnFiles(); err != nil {
		return err
	}
	found, err := r.findPartitions()
	if err != nil {
		return err
	}

	for _, key := range slices.SortedFunc(maps.Keys(found), logdir.Key.Compare) {
		cfg := found[key]
		cfg.Dir = r.path(topicsDir, partitionName(key))
		cfg.TopicID = key.Topic
		cfg.Replicated = r.watermarks[key]
		if err := r.ctx.Err(); err != nil {
			return err
		}
		s, err := partition.PlanSalvage(cfg)
		switch {
		case err != nil: // the other partitions can still be repaired
			r.Left = append(r.Left, fmt.Sprintf("%s: %v", r.label(key), err))
			continue
		case len(s.Damage) == 0:
			continue
		case cfg.FS == r.disk: // a partition in the journal has a file system in memory instead
			r.diskSalvages[key] = s
		default:
			r.journalSalvages = append(r.journalSalvages, s)
		}
		r.describe(key, s)
	}
	r.planLostRedo(found)
	return r.planConsent(found)
}

// planOwnFiles reads the files that belong to no partition.
func (r *repair) planOwnFiles() error {
	r.watermarks = map[logdir.Key]int64{}
	offsets, err := partition.LoadOffsets(r.disk, r.path(offsetsFile))
	if partition.IsDamage(err) {
		r.discardFile(offsetsFile, err)
	} else if err != nil {
		return err
	}
	for _, o := range offsets {
		r.watermarks[logdir.Key{Topic: o.TopicID, Index: o.Partition}] = o.Offset
	}

	for _, err := range logdir.CheckOwnFiles(r.disk, r.root) {
		r.Left = append(r.Left, fmt.Sprintf("%v; only the broker can repair this file, with the cluster's help: start it", err))
	}

	// The set-aside files hold records that are no longer in any log, so a damaged one can be discarded.
	names, err := r.disk.ReadDir(r.path(setAsideDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range litter.Without(names) {
		if name := path.Join(setAsideDir, name); strings.HasSuffix(name, ".log") {
			_, err := checkBatches(r.disk, r.path(name))
			if isAccessError(err) {
				r.Left = append(r.Left, err.Error())
			} else if err != nil {
				r.discardFile(name, err)
			}
		}
	}
	return nil
}

// isAccessError reports whether the system has refused to read a file, whose contents may well be intact.
func isAccessError(err error) bool {
	_, fromSystem := errors.AsType[*fs.PathError](err)
	return fromSystem && !partition.IsDamage(err)
}

func (r *repair) discardFile(name string, damage error) {
	r.Damage = append(r.Damage, fmt.Sprintf("%s: %v", r.path(name), damage))
	r.discard = append(r.discard, name)
}

// label names a partition for people.
func (r *repair) label(key logdir.Key) string {
	if name := r.topicNames[key.Topic]; name != "" {
		return fmt.Sprintf("topic %s partition %d", name, key.Index)
	}
	return fmt.Sprintf("topic with id %s partition %d", key.Topic, key.Index)
}

// describe adds a partition's damage and losses to the Report.
func (r *repair) describe(key logdir.Key, s *partition.Salvage) {
	label := r.label(key)
	lostBefore := len(r.Lost)
	for _, line := range s.Damage {
		r.Damage = append(r.Damage, label+": "+line)
	}
	for _, lost := range s.Lost {
		r.Lost = append(r.Lost, fmt.Sprintf("%s: offsets %d-%d", label, lost.From, lost.End-1))
	}
	if s.Unbounded {
		r.Lost = append(r.Lost, fmt.Sprintf("%s: any offsets from %d on; the log's end is not known, and new records take these offsets", label, s.End))
	}
	for _, txn := range s.Aborted {
		r.Lost = append(r.Lost, fmt.Sprintf("%s: the outcome of transactions within offsets %d-%d; they count as aborted", label, txn.From, txn.End-1))
	}
	if consequence := consequences[r.topicNames[key.Topic]]; consequence != "" && len(r.Lost) > lostBefore {
		r.Lost = append(r.Lost, label+": "+consequence)
	}
}

// consequences say what the loss of an internal topic's records means.
var consequences = map[string]string{
	"__consumer_offsets":  "some groups may be back at earlier offsets, or have none",
	"__share_group_state": "some queues may deliver messages again",
	"__transaction_state": "the coordinator may have forgotten open transactions; vivarium transactions find-hanging lists them, and abort ends them",
}

// apply carries out the plan. It writes the report first, so that the losses are on record even after a kill. It
// repairs the journal after the partitions on the disk, because the journal's damage may be the only evidence that one
// of them is missing.
func (r *repair) apply() error {
	r.Aside = r.path(setAsideDir, "repair-"+time.Now().UTC().Format("20060102-150405.000000"))
	if err := vfs.MakeDir(r.disk, r.Aside); err != nil {
		return err
	}
	report := strings.Join(slices.Concat([]string{"Damage:"}, r.Damage, []string{"", "Lost:"}, r.Lost, []string{""}), "\n")
	if err := vfs.WriteFile(r.disk, filepath.Join(r.Aside, reportFile), []byte(report)); err != nil {
		return err
	}

	for _, key := range slices.SortedFunc(maps.Keys(r.diskSalvages), logdir.Key.Compare) {
		if err := errors.Join(r.diskSalvages[key].Apply(r.backupPath(partitionName(key))), r.ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", r.label(key), err)
		}
	}

	for _, s := range r.journalSalvages {
		if err := s.Apply(nil); err != nil { // in memory; the journal's files are the originals
			return err
		}
	}
	if r.journal != nil && len(r.journal.Damage)+len(r.journalSalvages) > 0 {
		if err := r.journal.Commit(r.backupPath(packfs.JournalDir)); err != nil {
			return err
		}
	}

	for _, name := range r.discard {
		if err := vfs.Rename(r.disk, r.path(name), r.backupPath("")(name)); err != nil {
			return err
		}
	}
	if r.consent == r.earlierConsent {
		return nil
	}
	return logdir.WriteConsent(r.disk, r.root, r.consent)
}

// backupPath returns the function that names the copies of a directory's files. The names are flat and have a suffix,
// so that no check takes the copies for a log.
func (r *repair) backupPath(dir string) func(name string) string {
	return func(name string) string {
		return filepath.Join(r.Aside, strings.ReplaceAll(path.Join(dir, name), "/", ".")+".orig")
	}
}
