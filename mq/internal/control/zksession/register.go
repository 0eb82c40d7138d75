package zksession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/zk"
)

// A restarted broker may have lost records while its former registration still exists, and two processes may be started
// with one id. The incarnation tells such processes apart. It is the data version of /brokers/incarnations/N, which
// only conditional writes raise.
//  1. CheckCluster refuses a start in a foreign or too old cluster, or under the id of a live broker.
//  2. Fence raises the incarnation, so that no leader admits the former process to an ISR.
//  3. Register creates the ephemeral registration, provided that the incarnation has not changed since Fence.

// Registration describes this process to CheckCluster and Register.
type Registration struct {
	Endpoints   []zklayout.Endpoint
	Incarnation zklayout.Incarnation // the directories and supported features to register
	Version     int32                // from Fence
	// FormerDead says that the process of the former registration is known to be dead: that process ran since this
	// machine started, and this one holds the lock of its data directory.
	FormerDead bool
	// Lock identifies the lock files of the data directories that this process holds. It is empty if they are unknown.
	Lock string
}

// replaces reports whether this process is the successor of a registered one. If it holds the same directory locks, the
// former process must be dead. If the locks differ, this process may run on a copy of a live broker's data, even with
// equal addresses. The addresses decide only if the locks are unknown.
func (r *Registration) replaces(former *zklayout.Broker) bool {
	if r.locksKnown(former) {
		return r.Lock == former.Lock
	}
	return slices.Equal(r.Endpoints, former.Endpoints)
}

func (r *Registration) locksKnown(former *zklayout.Broker) bool {
	return r.Lock != "" && former.Lock != ""
}

// CheckCluster refuses a start that would harm others, before the broker has changed any ISR: a start in a cluster of
// Apache Kafka, or under the id of a live broker. Both happen when a server.properties is copied unchanged. It also
// refuses a start beside too old a release. owns reports whether one of the given directories is this broker's.
func (s *Session) CheckCluster(ctx context.Context, r *Registration, owns func([]zklayout.Directory) bool) error {
	img := s.view.Image()
	used := len(img.Brokers) > 0
	for _, t := range img.Topics.All() {
		hasStateZnode := len(t.Partitions) > 0 && t.Partitions[0].Version >= 0 // so a controller has run
		used = used || hasStateZnode
	}
	incarnations, _, err := s.ZK.Children(ctx, zklayout.IncarnationsPath)
	if err != nil {
		return err
	}
	if used && len(incarnations) == 0 { // Apache Kafka's brokers create no incarnation znodes
		return errors.New("the ensemble holds a cluster of Apache Kafka, which these brokers cannot join: " +
			"give them a chroot of their own in zookeeper.connect, and move the topics with vivarium copy")
	}
	if len(incarnations) == 0 { // no broker has had any id
		return nil
	}
	if err := s.awaitDuplicateID(ctx, r, owns); err != nil {
		return err
	}
	return s.awaitOldBrokers(ctx)
}

// awaitOldBrokers waits while another broker is registered whose release is before release.Oldest. After a kill of the
// whole cluster those registrations expire. If one does not, its broker lives, and awaitOldBrokers fails.
func (s *Session) awaitOldBrokers(ctx context.Context) error {
	stopWarning := retry.WhileWaiting(func(waited time.Duration) {
		s.cfg.Logger.Warn("the broker waits for the ZooKeeper sessions of brokers whose release is too old to join", "for", waited,
			"cure", "after a kill the wait ends within ZookeeperSessionTimeout; if they run, "+release.Cure)
	})
	defer stopWarning()

	expiry := NewExpiry(s.ZK, s.cfg.ZookeeperSessionTimeout)
	for overdue := false; ; overdue = expiry.Overdue(ctx) {
		img := s.view.Image()
		ids := img.BrokerIDs()
		i := slices.IndexFunc(ids, func(id int32) bool { return id != s.cfg.BrokerID && img.Features[id].Release < release.Oldest })
		if i < 0 {
			return nil
		}

		tooOld := fmt.Errorf("broker %d %w: %s", ids[i], release.ErrTooOld, release.Cure)
		if overdue {
			return tooOld
		}
		if err := cmp.Or(retry.Sleep(ctx, RetryPause), s.ZK.Err()); err != nil {
			return fmt.Errorf("%w: unless it is dead, %w", err, tooOld)
		}
	}
}

// awaitDuplicateID waits while the broker's id is registered by a process that may be alive: one with another data
// directory, or one whose directory this broker's may be a copy of. If the disk was merely replaced, or the broker has
// moved, that registration expires. Otherwise awaitDuplicateID fails.
func (s *Session) awaitDuplicateID(ctx context.Context, r *Registration, owns func([]zklayout.Directory) bool) error {
	id := s.cfg.BrokerID
	data, _, err := s.ZK.Get(ctx, zklayout.IncarnationPath(id))
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	if err != nil {
		return err
	}
	former, err := zklayout.DecodeIncarnation(data)
	if err != nil {
		return err
	}

	stopWarning := WarnOfFormerSession(s.cfg.Logger)
	defer stopWarning()
	sameDirectory := owns(former.Directories)
	expiry := NewExpiry(s.ZK, s.cfg.ZookeeperSessionTimeout)
	for first := true; ctx.Err() == nil; first = false {
		overdue := expiry.Overdue(ctx)
		other := s.view.Image().Brokers[id]
		switch {
		case other == nil, sameDirectory && r.replaces(&other.Broker):
			return nil
		case overdue:
			return registeredError(id, other.Endpoints)
		case first && sameDirectory:
			s.cfg.Logger.Info("waiting for the session of this broker's former process to end", "registered at", other.Endpoints)
		case first:
			s.cfg.Logger.Warn("a broker with another data directory has this id: waiting for its session to end", "registered at", other.Endpoints,
				"cure", "give each broker its own id; after a kill the wait ends within ZookeeperSessionTimeout")
		}
		_ = retry.Sleep(ctx, RetryPause)
		if s.ZK.Err() != nil {
			return s.ZK.Err()
		}
	}
	return ctx.Err()
}

func registeredError(id int32, at []zklayout.Endpoint) error {
	return fmt.Errorf("broker %d is registered already, at %v", id, at)
}

// Fence raises the broker's incarnation, so that no leader admits its former registration to an ISR. It returns the
// znode's value, which lists the former process's directories, and its new version.
func (s *Session) Fence(ctx context.Context) (former zklayout.Incarnation, version int32, err error) {
	path := zklayout.IncarnationPath(s.cfg.BrokerID)
	for {
		version = -1 // FenceOps then creates the znode
		data, st, err := s.ZK.Get(ctx, path)
		switch {
		case err == nil:
			version = st.Version
			if former, err = zklayout.DecodeIncarnation(data); err != nil {
				return former, 0, err
			}
		case !errors.Is(err, zk.ErrNoNode):
			return former, 0, err
		}
		_, err = s.ZK.Multi(ctx, Ops(s.cfg, replicastate.FenceOps(s.cfg.BrokerID, former, version))...)
		if err == nil {
			return former, version + 1, nil
		}
		if ctx.Err() != nil || s.ZK.Err() != nil {
			return former, 0, err
		}
		_ = retry.Sleep(ctx, RetryPause) // another writer won, or our response was lost: read again
	}
}

// Register registers the broker. It waits for a former registration to expire, unless it can remove that itself.
func (s *Session) Register(ctx context.Context, r Registration) error {
	reg := zklayout.Broker{Endpoints: r.Endpoints, Rack: s.cfg.Rack, Lock: r.Lock, Timestamp: s.cfg.Clock.Now(), Incarnation: zklayout.NoIncarnation}
	register := replicastate.RegisterOps(s.cfg.BrokerID, &reg, r.Incarnation, r.Version) // also sets reg.Incarnation
	path := zklayout.BrokerPath(s.cfg.BrokerID)

	expiry := NewExpiry(s.ZK, s.cfg.ZookeeperSessionTimeout)
	waitLogged := false
	for {
		removeFormer := s.formerZnodeOps(ctx, &r)
		_, writeErr := s.ZK.Multi(ctx, Ops(s.cfg, append(removeFormer, register...))...)
		if writeErr == nil {
			break
		}
		if ctx.Err() != nil || s.ZK.Err() != nil {
			return writeErr
		}

		// The current registration tells why the multi has failed.
		overdue := expiry.Overdue(ctx) // first, so that a registration that is read now has outlasted the wait
		data, st, readErr := s.ZK.Get(ctx, path)
		idTaken := readErr == nil
		if !idTaken && !errors.Is(readErr, zk.ErrNoNode) {
			return readErr
		}
		if idTaken && st.EphemeralOwner == s.ZK.SessionID() {
			break // the multi succeeded, but its response was lost
		}
		if idTaken {
			other, _ := zklayout.DecodeBroker(data)
			if overdue { // a dead process's session would have expired by now
				return registeredError(s.cfg.BrokerID, other.Endpoints)
			}
			if !waitLogged {
				waitLogged = true
				stopWarning := WarnOfFormerSession(s.cfg.Logger)
				defer stopWarning()
				s.cfg.Logger.Info("waiting for the session of this broker's former process to end", "registered at", other.Endpoints)
			}
		}
		if errors.Is(writeErr, zk.ErrBadVersion) && s.incarnationChanged(ctx, r.Version) {
			return fmt.Errorf("another broker is starting as broker %d: %w", s.cfg.BrokerID, writeErr)
		}
		_ = retry.Sleep(ctx, RetryPause)
	}

	s.incarnation.Store(reg.Incarnation)
	return nil
}

// incarnationChanged reports whether another process has raised the broker's incarnation. That is not the only cause of
// a bad version in Register: other brokers may just have replaced the former process as the controller.
func (s *Session) incarnationChanged(ctx context.Context, version int32) bool {
	_, st, err := s.ZK.Get(ctx, zklayout.IncarnationPath(s.cfg.BrokerID))
	return err == nil && st.Version != version
}

// formerZnodeOps returns the operations that remove the ephemeral znodes of the broker's former process, so that the
// cluster need not wait for that session to expire. They go into the multi that registers, where the incarnation's
// version proves that no third process has registered since.
//
// There are none without proof that the former process is dead: equal locks or, if the locks are unknown, equal
// addresses together with FormerDead.
func (s *Session) formerZnodeOps(ctx context.Context, r *Registration) []zklayout.Op {
	if !r.FormerDead && r.Lock == "" { // nothing could prove that the former process is dead
		return nil
	}
	path := zklayout.BrokerPath(s.cfg.BrokerID)
	found, err := s.ZK.MultiRead(ctx, zk.GetOp(path), zk.GetOp(zklayout.ControllerPath))
	if err != nil || found[0].Err != nil {
		return nil
	}
	registration, controllerZnode := &found[0], &found[1]
	former, err := zklayout.DecodeBroker(registration.Data)
	if err != nil || !r.replaces(&former) {
		return nil
	}
	if !r.FormerDead && !r.locksKnown(&former) {
		return nil // equal addresses alone do not prove that the former process is dead
	}

	ops := []zklayout.Op{zklayout.Delete(path, zklayout.AnyVersion)}
	c, err := zklayout.DecodeController(controllerZnode.Data)
	wasController := err == nil && controllerZnode.Stat.EphemeralOwner == registration.Stat.EphemeralOwner
	if wasController { // the check of the epoch protects a newer controller's znode
		ops = append(ops, zklayout.Check(zklayout.ControllerEpochPath, c.EpochVersion), zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion))
	}
	return ops
}

// catchUpWait bounds AwaitRegistrations: a registration may end before the image has it.
const catchUpWait = 2 * time.Second

// AwaitRegistrations waits until the image has the brokers that are registered now. The image follows the ensemble with
// a delay, and a new controller that missed a registration would take that broker out of its ISRs.
func (s *Session) AwaitRegistrations(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, catchUpWait)
	defer cancel()
	if s.ZK.Sync(ctx, zklayout.BrokerIDsPath) != nil {
		return
	}
	unseen, _, _ := s.ZK.Children(ctx, zklayout.BrokerIDsPath) // after an error there is nothing to wait for
	_ = s.view.Await(ctx, func(img *metadata.Image) bool {
		unseen = slices.DeleteFunc(unseen, func(name string) bool {
			id, err := strconv.ParseInt(name, 10, 32)
			return err != nil || img.Brokers[int32(id)] != nil
		})
		return len(unseen) == 0
	})
}

// GenerateBrokerID returns an id above reserved.broker.max.id that no broker has had. It has to check, because node.id
// may lie in that range.
func GenerateBrokerID(ctx context.Context, cfg *brokercfg.Config) (int32, error) {
	c, err := Connect(ctx, cfg)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.EnsurePath(ctx, zklayout.SeqIDPath, cfg.Znodes.ACL(zklayout.SeqIDPath)...); err != nil {
		return 0, err
	}

	for {
		st, err := c.Set(ctx, zklayout.SeqIDPath, nil, zk.AnyVersion)
		if err != nil {
			return 0, err
		}
		id := cfg.ReservedBrokerIDMax + int64(st.Version)
		if id > math.MaxInt32 {
			return 0, errors.New("no id is left above reserved.broker.max.id")
		}
		switch _, _, err := c.Get(ctx, zklayout.IncarnationPath(int32(id))); {
		case errors.Is(err, zk.ErrNoNode):
			return int32(id), nil
		case err != nil:
			return 0, err
		}
	}
}

// WarnOfFormerSession logs a long wait for the end of an earlier registration, until stop is called.
func WarnOfFormerSession(log *slog.Logger) (stop func()) {
	return retry.WhileWaiting(func(waited time.Duration) {
		log.Warn("the broker waits for the ZooKeeper session of an earlier process to end", "for", waited,
			"cure", "stop that process if it runs; after a kill the wait ends within ZookeeperSessionTimeout")
	})
}
