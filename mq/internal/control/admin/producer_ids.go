package admin

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math/big"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/zk"
)

// producerIDs hands out producer ids from a block that this broker has reserved.
type producerIDs struct {
	lock      chan struct{} // held while an id is taken, and while the next block is fetched when one is used up
	next, end int64         // [next, end)
}

const (
	// producerIDBlock is how many ids a broker takes at a time.
	producerIDBlock = 1000
	// firstGapMax bounds the random first id of a cluster. The znode is JSON, whose numbers are exact up to 1<<53.
	firstGapMax = 1 << 50
	// gapMax bounds the ids that are left out between two blocks. It leaves room for two billion blocks.
	gapMax = 1 << 32
)

// nextBlock returns a block that begins after the id last, with a random gap of fewer than gapLimit ids.
//
// Producers and logs outlive ZooKeeper's record of the last block: a cluster in memory starts again, a repair truncates
// ZooKeeper's log, or a backup is restored. If an id were given out twice, a partition would acknowledge the batches of
// one producer and drop them as duplicates of the other's. A broker cannot always tell that the record has gone back,
// so every block skips ahead.
func nextBlock(broker int32, last, gapLimit int64) (zklayout.ProducerIDBlock, error) {
	// The ids from share.FirstProducerID on are for the batches that brokers write themselves.
	if last >= share.FirstProducerID-gapLimit-producerIDBlock {
		return zklayout.ProducerIDBlock{}, fmt.Errorf("mq: no producer ids are left above %d", last)
	}
	gap, _ := rand.Int(rand.Reader, big.NewInt(gapLimit)) // never fails; a seeded source could repeat an earlier gap
	start := last + 1 + gap.Int64()
	return zklayout.ProducerIDBlock{Broker: broker, Start: start, End: start + producerIDBlock - 1}, nil
}

// ProducerID implements backend.Admin.
func (a *Admin) ProducerID(ctx context.Context) (int64, error) {
	p := &a.producerIDs
	select {
	case p.lock <- struct{}{}:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	defer func() { <-p.lock }()
	if p.next == p.end {
		start, err := a.takeProducerIDs(ctx)
		if err != nil {
			return 0, err
		}
		p.next = start
		p.end = start + producerIDBlock
	}
	p.next++
	return p.next - 1, nil
}

// takeProducerIDs reserves the next block by a conditional write. A block whose write has an unknown outcome is not
// used.
func (a *Admin) takeProducerIDs(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	session := a.view.Session()
	if session == nil {
		return 0, errors.New("mq: no session with the ensemble")
	}

	for {
		start, retriable, err := a.reserveBlock(ctx, session.ZK)
		if err == nil {
			return start, nil
		}
		if !retriable || ctx.Err() != nil || session.ZK.Err() != nil {
			return 0, err
		}
		_ = retry.Sleep(ctx, zksession.RetryPause)
	}
}

// reserveBlock is one attempt of takeProducerIDs. Only the errors of ZooKeeper are retriable.
func (a *Admin) reserveBlock(ctx context.Context, c *zk.Client) (start int64, retriable bool, _ error) {
	const path = zklayout.ProducerIDPath
	data, stat, err := c.Get(ctx, path)
	if errors.Is(err, zk.ErrNoNode) {
		const noLastID = -1
		first, err := nextBlock(a.cfg.BrokerID, noLastID, firstGapMax)
		if err != nil {
			return 0, false, err
		}
		_, err = c.Create(ctx, path, zklayout.EncodeProducerIDBlock(first), zk.Persistent, a.cfg.Znodes.ACL(path)...)
		return first.Start, true, err
	}
	if err != nil {
		return 0, true, err
	}

	last, err := zklayout.DecodeProducerIDBlock(data)
	if err != nil {
		return 0, false, err
	}
	next, err := nextBlock(a.cfg.BrokerID, last.End, gapMax)
	if err != nil {
		return 0, false, err
	}
	_, err = c.Set(ctx, path, zklayout.EncodeProducerIDBlock(next), stat.Version)
	return next.Start, true, err
}
