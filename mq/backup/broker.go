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
	"github.com/vivarium-go/vivarium/mq/internal/cut"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
)

// broker is an attempt's connection to a broker, and what that has reported.
type broker struct {
	mq.BrokerInfo
	conn  *peer.Conn
	begun cut.Begun
	logs  map[cut.Part]cut.Log // nil unless it has held appends for the cut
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
	b.conn.Patience = cfg.RequestTimeout
	_ = nc.SetDeadline(time.Now().Add(cfg.DialTimeout)) // on a closed connection the request fails too
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion = 3, cut.Software, "0"
	resp, err := b.conn.Ask(req)
	if err != nil {
		return err
	}
	versions := resp.(*kmsg.ApiVersionsResponse)
	if versions.ErrorCode != 0 {
		return mq.Error(versions.ErrorCode)
	}
	if !slices.ContainsFunc(versions.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == cut.Key }) {
		return fatal{fmt.Errorf("%w: a backup needs a release of vivarium that has backups on every broker", mq.ErrUnsupportedVersion)}
	}
	if cfg.SASL == nil {
		return nil
	}
	err = b.conn.LogIn(dialing, sasl.NewClient((*sasl.Login)(cfg.SASL)))
	if refused, ok := errors.AsType[*sasl.RefusedError](err); ok {
		return fatal{fmt.Errorf("%w: %s", mq.Error(refused.Code), refused.Text)}
	}
	return err
}

// ask returns the body of the response, which is valid until the next request.
func (b *broker) ask(args cut.Args) ([]byte, error) {
	wait := b.conn.Patience
	if args.Op == cut.Cut {
		wait += cut.CommitWait
	}
	_ = b.conn.Net.SetDeadline(time.Now().Add(wait)) // on a closed connection the request fails too
	got, err := b.conn.Ask(&cut.Request{Args: args})
	if err != nil {
		return nil, fmt.Errorf("broker %d: %w", b.ID, err)
	}
	switch resp := got.(*cut.Response); resp.Code {
	case kerr.None:
		return resp.Body, nil
	case kerr.ClusterAuthorizationFailed, kerr.PolicyViolation:
		return nil, fatal{fmt.Errorf("broker %d: %w: %.1000s", b.ID, mq.Error(resp.Code), resp.Body)}
	default:
		return nil, fmt.Errorf("broker %d: %.1000s", b.ID, resp.Body)
	}
}

// cut asks for the ends of the logs, which lets appends go on.
func (b *broker) cut() error {
	logs, err := askJSON[[]cut.Log](b, cut.Args{Op: cut.Cut})
	b.logs = make(map[cut.Part]cut.Log, len(logs))
	for _, l := range logs {
		b.logs[l.Part] = l
	}
	return err
}
