package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// A backup talks to each broker over a dedicated connection, with the requests of package backupwire. The broker keeps
// logs pinned for that connection, so closing the connection releases them.
//
// An attempt at a backup takes a "cut", a consistent set of log ends: the brokers pause appends (Hold), and then report
// where their logs end (Cut). After an error the backup makes a new attempt, unless the error is a fatalError.

// broker is an attempt's connection to a broker, and what the broker has reported.
type broker struct {
	mq.BrokerInfo
	conn          *peer.Conn
	beginResponse backupwire.Begun                   // the response to Begin
	logs          map[backupwire.Part]backupwire.Log // the ends of the logs that it leads; nil until readLogEnds
}

// connect makes a connection that is closed when ctx ends.
func (b *broker) connect(ctx context.Context, cfg *mq.ClientConfig) (err error) {
	addr := peer.HostPort(b.Host, b.Port)
	defer func() {
		if err != nil {
			err = fmt.Errorf("broker %d at %s: %w", b.ID, addr, err)
		}
	}()

	dialing, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
	defer cancel()
	plain, err := redial.Dial(dialing, cfg.Network.DialContext, addr)
	if err != nil {
		return err
	}

	context.AfterFunc(ctx, func() { _ = plain.Close() })
	nc := plain
	if cfg.TLS != nil {
		if nc, err = tlsconn.Client(dialing, plain, addr, cfg.TLS); err != nil {
			return err
		}
	}

	b.conn = peer.NewConn(nc, cfg.ClientID, backupfile.FrameBytesMax)
	b.conn.Patience = cfg.RequestTimeout                // how long a transfer may make no progress
	_ = nc.SetDeadline(time.Now().Add(cfg.DialTimeout)) // on a closed connection the request fails too
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = 3                              // the first version with a software name
	req.ClientSoftwareName = backupwire.Software // brokers list backupwire.Key only to clients of this name
	req.ClientSoftwareVersion = "0"
	resp, err := b.conn.Ask(req)
	if err != nil {
		return err
	}

	versions := resp.(*kmsg.ApiVersionsResponse)
	if versions.ErrorCode != 0 {
		return mq.Error(versions.ErrorCode)
	}
	if !slices.ContainsFunc(versions.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == backupwire.Key }) {
		return fatalError{fmt.Errorf("%w: a backup needs vivarium's brokers", mq.ErrUnsupportedVersion)}
	}
	if cfg.SASL == nil {
		return nil
	}

	err = b.conn.LogIn(dialing, sasl.NewClient((*sasl.Login)(cfg.SASL)))
	if refused, ok := errors.AsType[*sasl.RefusedError](err); ok {
		return fatalError{fmt.Errorf("%w: %s", mq.Error(refused.Code), refused.Text)}
	}
	return err
}

// request returns the body of the response, which is valid until the next request.
func (b *broker) request(args backupwire.Args) ([]byte, error) {
	wait := b.conn.Patience
	if args.Op == backupwire.Cut {
		wait += backupwire.CommitWait // the broker waits until the ends are committed
	}
	_ = b.conn.Net.SetDeadline(time.Now().Add(wait)) // on a closed connection the request fails too
	got, err := b.conn.Ask(&backupwire.Request{Args: args})
	if err != nil {
		return nil, fmt.Errorf("broker %d: %w", b.ID, err)
	}

	switch resp := got.(*backupwire.Response); resp.Code {
	case kerr.None:
		return resp.Body, nil
	case kerr.ClusterAuthorizationFailed, kerr.PolicyViolation:
		return nil, fatalError{fmt.Errorf("broker %d: %w: %.1000s", b.ID, mq.Error(resp.Code), resp.Body)}
	default:
		return nil, fmt.Errorf("broker %d: %.1000s", b.ID, resp.Body)
	}
}

// awaitZnodeCopy waits until a broker whose ensemble runs in other processes has copied the znodes into its memory.
// Other brokers need no copy.
func (b *broker) awaitZnodeCopy() error {
	if !b.beginResponse.Copies {
		return nil
	}
	for {
		done, err := requestJSON[bool](b, backupwire.Args{Op: backupwire.Copy}) // the broker delays a response of false
		if err != nil || done {
			return err
		}
	}
}

// holdAppends makes the broker pause appends until readLogEnds.
func (b *broker) holdAppends() error {
	_, err := b.request(backupwire.Args{Op: backupwire.Hold})
	return err
}

// readLogEnds asks for the ends of the logs, which lets appends go on.
func (b *broker) readLogEnds() error {
	logs, err := requestJSON[[]backupwire.Log](b, backupwire.Args{Op: backupwire.Cut})
	b.logs = make(map[backupwire.Part]backupwire.Log, len(logs))
	for _, l := range logs {
		b.logs[l.Part] = l
	}
	return err
}
