package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/usererr"
)

// hookWait is how long a gateway that has ended waits for a hook to return.
const hookWait = 3 * time.Second

var (
	errHookPanicked = errors.New("the hook has panicked")
	errHookBlocks   = errors.New("mqtt: a call of Config.Authenticate or Config.Authorize has not returned")
)

// hooks protects the gateway from an Authenticate or Authorize that panics or never returns.
type hooks struct {
	log     *slog.Logger
	running atomic.Int64
}

// wrap replaces the hooks of cfg with ones that are counted, and that refuse instead of panicking. Otherwise one
// client could crash every node to which it connects.
func (h *hooks) wrap(cfg *Config) {
	if authenticate := cfg.Authenticate; authenticate != nil {
		cfg.Authenticate = func(ctx context.Context, login *Login) (err error) {
			h.running.Add(1)
			defer h.endCall("Authenticate")
			err = errHookPanicked // the result if the call panics
			return usererr.Guard(authenticate(ctx, login))
		}
	}
	if authorize := cfg.Authorize; authorize != nil {
		cfg.Authorize = func(client *ClientInfo, action Action, topic string) bool {
			h.running.Add(1)
			defer h.endCall("Authorize")
			return authorize(client, action, topic)
		}
	}
}

// endCall is deferred around a hook. It recovers from a panic, so the wrapper returns its preset refusal.
func (h *hooks) endCall(name string) {
	h.running.Add(-1)
	if p := recover(); p != nil {
		h.log.Error("a hook of the MQTT gateway has panicked, which counts as a refusal", "hook", name, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
	}
}

// await waits until ended is closed. It gives up with an error if a hook is still running after hookWait.
func (h *hooks) await(ended <-chan struct{}) error {
	for {
		select {
		case <-ended:
			return nil
		case <-time.After(hookWait):
			if h.running.Load() > 0 {
				return errHookBlocks
			}
		}
	}
}
