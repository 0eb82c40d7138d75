package admin

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// producerIDs hands out producer ids from a block that this broker has reserved.
type producerIDs struct {
	lock      chan struct{} // held while an id is taken, and while the next block is fetched when one is used up
	next, end int64         // [next, end)
}

// producerIDBlock is how many ids a broker takes at a time.
const producerIDBlock = 1000

// ProducerID implements api.Admin.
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
		p.next, p.end = start, start+producerIDBlock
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
		block := layout.ProducerIDBlock{Broker: a.cfg.BrokerID, Start: 0, End: producerIDBlock - 1}
		data, st, err := session.ZK.Get(ctx, layout.ProducerIDPath)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			_, err = session.ZK.Create(ctx, layout.ProducerIDPath, layout.EncodeProducerIDBlock(block), zk.Persistent, a.cfg.Znodes.ACL(layout.ProducerIDPath)...)
		case err == nil:
			last, derr := layout.DecodeProducerIDBlock(data)
			if derr != nil {
				return 0, derr
			}
			block.Start, block.End = last.End+1, last.End+producerIDBlock
			_, err = session.ZK.Set(ctx, layout.ProducerIDPath, layout.EncodeProducerIDBlock(block), st.Version)
		}
		if err == nil {
			return block.Start, nil
		}
		if ctx.Err() != nil || session.ZK.Err() != nil {
			return 0, err
		}
		_ = retry.Sleep(ctx, zksession.RetryPause)
	}
}
