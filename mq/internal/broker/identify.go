package broker

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// IsDataDir reports whether a broker has used a directory of the operating system.
func IsDataDir(dir string) bool {
	used, _ := logdir.Used(vfs.OS, dir)
	return used
}

// findID returns the id of a broker that was given none: the one in its directories, or a new one above reserved.broker.max.id.
func findID(ctx context.Context, cfg brokercfg.Config) (int32, error) {
	switch id, found, err := logdir.BrokerID(&cfg); {
	case found || err != nil:
		return id, err
	case !cfg.BrokerIDGenerationEnable:
		return 0, errors.New("broker.id is not set, and broker.id.generation.enable is false")
	}
	c, err := connect(ctx, &cfg)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.EnsurePath(ctx, layout.SeqIDPath, cfg.Znodes.ACL(layout.SeqIDPath)...); err != nil {
		return 0, err
	}
	st, err := c.Set(ctx, layout.SeqIDPath, nil, zk.AnyVersion)
	if err != nil {
		return 0, err
	}
	id := cfg.ReservedBrokerIDMax + int64(st.Version)
	if id > math.MaxInt32 {
		return 0, errors.New("no id is left above reserved.broker.max.id")
	}
	return int32(id), nil
}

// checkPlace refuses a start that would harm others, before the broker has changed an in-sync set: in a cluster of Apache Kafka, or under
// the id of a live broker. Either comes of a server.properties that was copied as it is.
func (s *brokerSession) checkPlace(ctx context.Context) error {
	img := s.b.image.Load()
	used := len(img.Brokers) > 0
	for _, t := range img.Topics {
		used = used || len(t.Partitions) > 0 && t.Partitions[0].Version >= 0
	}
	ours, _, err := s.zk.Children(ctx, layout.IncarnationsPath)
	if err != nil {
		return err
	}
	if used && len(ours) == 0 {
		return errors.New("the ensemble holds a cluster of Apache Kafka, which these brokers cannot join: " +
			"give them a chroot of their own in zookeeper.connect, and move the topics with vivarium copy")
	}
	return s.awaitNamesake(ctx)
}

// awaitNamesake waits while the broker's id is registered with another data directory. That registration ends if the disk was replaced.
func (s *brokerSession) awaitNamesake(ctx context.Context) error {
	id := s.b.cfg.BrokerID
	data, _, err := s.zk.Get(ctx, layout.IncarnationPath(id))
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	if err != nil {
		return err
	}
	if former, err := layout.DecodeIncarnation(data); err != nil || s.b.disks.Among(former.Directories) {
		return err
	}
	for deadline, told := s.formerDeadline(), false; ctx.Err() == nil; told = true {
		other := s.b.image.Load().Brokers[id]
		switch {
		case other == nil:
			return nil
		case time.Now().After(deadline):
			return registeredError(id, other.Endpoints)
		case !told:
			s.b.cfg.Logger.Warn("a broker with another data directory has this id: waiting for its session to end", "registered at", other.Endpoints)
		}
		if _ = retry.Sleep(ctx, zkRetryPause); s.zk.Err() != nil {
			return s.zk.Err()
		}
	}
	return ctx.Err()
}

// formerDeadline is when the registration of a process that has just died is gone. A session ends up to a tick of the ensemble after its
// timeout, which is two ticks at least, and a new leader of the ensemble gives it its whole time again.
func (s *brokerSession) formerDeadline() time.Time {
	return time.Now().Add(2*max(s.zk.SessionTimeout(), s.b.cfg.ZookeeperSessionTimeout) + time.Second)
}

func registeredError(id int32, at []layout.Endpoint) error {
	return fmt.Errorf("broker %d is registered already, at %v", id, at)
}
