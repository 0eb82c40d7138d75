package mqtt

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"
)

// hookWait is how long a gateway that has ended waits for a hook to return.
const hookWait = 3 * time.Second

var (
	errHookPanicked = errors.New("the hook has panicked")
	errHookBlocks   = errors.New("mqtt: a call of Config.Authenticate or Config.Authorize has not returned")
)

// hooks keeps the faults of the program's hooks away from the gateway and the process.
type hooks struct {
	log     *slog.Logger
	stopLog func()
	running atomic.Int64
}

// wrap replaces the hooks of cfg with ones that are counted, and that refuse instead of panicking. Otherwise one
// client could crash every node to which it connects.
func (h *hooks) wrap(cfg *Config) {
	if authenticate := cfg.Authenticate; authenticate != nil {
		cfg.Authenticate = func(ctx context.Context, login *Login) (err error) {
			h.running.Add(1)
			defer h.leave("Authenticate")
			err = errHookPanicked // stays if the call does not return
			return authenticate(ctx, login)
		}
	}
	if authorize := cfg.Authorize; authorize != nil {
		cfg.Authorize = func(client *ClientInfo, action Action, topic string) bool {
			h.running.Add(1)
			defer h.leave("Authorize")
			return authorize(client, action, topic)
		}
	}
}

func (h *hooks) leave(name string) {
	h.running.Add(-1)
	if p := recover(); p != nil {
		h.log.Error("a hook of the MQTT gateway has panicked, which counts as a refusal", "hook", name, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
	}
}

// await waits until ended is closed, unless a hook prevents that.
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
