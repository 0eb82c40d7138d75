package backend

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// ErrControls is returned by Admin.Forward when this broker has become the controller.
var ErrControls = errors.New("this broker is the controller")

// ErrAnswerLost is returned by Admin.Forward when the controller may have done what it was asked.
var ErrAnswerLost = errors.New("the controller's answer was lost")

// OnBehalf is a client's request that a broker forwards to the controller.
type OnBehalf struct {
	kmsg.Request
	Client acl.Client
}

// Seal puts a request for the controller into an Envelope, with the principal and the host of the client as text. They are empty if the request is not
// OnBehalf of one, but the broker's own.
func Seal(req kmsg.Request) kmsg.Request {
	from, _ := req.(OnBehalf)
	const sizeBytes = 4
	return &kmsg.EnvelopeRequest{
		RequestData:      kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)[sizeBytes:],
		RequestPrincipal: []byte(from.Client.Principal), ClientHostAddress: []byte(from.Client.Host),
	}
}

// Unseal returns the answer to req that an Envelope's holds, without a header.
func Unseal(req kmsg.Request, sealed kmsg.Response) (kmsg.Response, error) {
	envelope, resp := sealed.(*kmsg.EnvelopeResponse), req.ResponseKind()
	if envelope.ErrorCode != 0 {
		return nil, fmt.Errorf("the controller does not take this broker's word: %v", kerr.Code(envelope.ErrorCode))
	}
	resp.SetVersion(req.GetVersion())
	if err := wire.Decode(resp, envelope.ResponseData); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAnswerLost, err)
	}
	return resp, nil
}
