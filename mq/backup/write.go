package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq"
)

// Config bounds a backup. The zero value has the defaults. A cut is the consistent set of log end offsets up to which a
// backup reads.
type Config struct {
	// KeepMax is how long brokers keep segments from retention, deletion and compaction for the backup, and
	// KeepBytesMax how many bytes each broker keeps. Beyond either, or if a disk with kept segments is full, the backup
	// fails. KeepBytesMax also bounds a broker's copy of an ensemble in other processes. 0: one hour, and 8 GiB.
	KeepMax      time.Duration
	KeepBytesMax int64
	// Timeout is how long Write tries to get a cut, which needs a leader for every partition. 0: one minute.
	Timeout time.Duration
	// Progress is called by the goroutine of Write, with how many offsets have been read and how many the cut has. It
	// starts over if the backup does. Nil: no calls.
	Progress func(done, total int64)
	// Logger reports why a backup restarts, and logs Info.Warning. Nil: the client's logger.
	Logger *slog.Logger
}

// restartsMax is how often a backup begins again after it has got a cut. Each time may add a whole copy to the stream.
const restartsMax = 5

var cutBackoff = retry.Backoff{First: 20 * time.Millisecond, Max: 2 * time.Second}

// fatalError is an error after which a backup does not begin again.
type fatalError struct{ error }

func (e fatalError) Unwrap() error { return e.error }

// Write writes a backup of the client's cluster to w, while the cluster keeps running. It makes connections of its own,
// with the client's configuration. Its memory grows with the largest batch and the number of partitions only. w is
// written by another goroutine, until Write returns.
//
// If a broker stops or a topic is deleted before its records have been read, Write takes a new cut and continues the
// same stream with that, up to five times. After an error, w has a stream that Restore refuses.
//
// Errors: mq.ErrClusterAuthorizationFailed if the client is not a super user; mq.ErrPolicyViolation beyond the bounds
// of cfg; mq.ErrUnsupportedVersion while a broker that does not support backups runs; those of w; the reason why there
// was no cut.
func Write(ctx context.Context, client *mq.Client, w io.Writer, cfg Config) (Info, error) {
	if cfg.KeepMax < 0 || cfg.KeepBytesMax < 0 || cfg.Timeout < 0 {
		return Info{}, errors.New("backup: KeepMax, KeepBytesMax and Timeout must not be negative")
	}
	cfg.KeepMax = cmp.Or(cfg.KeepMax, time.Hour)
	cfg.KeepBytesMax = cmp.Or(cfg.KeepBytesMax, 8<<30)
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Minute)
	out := backupfile.NewWriter(w)
	defer out.Abort()
	info, err := tryCuts(ctx, client, out, &cfg)
	if err != nil {
		return Info{}, fmt.Errorf("backup: %w", err)
	}
	info.StreamBytes, err = out.Close()
	if err != nil {
		return Info{}, fmt.Errorf("backup: %w", err)
	}
	return info, nil
}

// tryCuts makes attempts until one has written everything. Attempts that get no cut are repeated for cfg.Timeout. An
// attempt that fails after its cut counts as a restart, and resets that timeout and the backoff.
func tryCuts(ctx context.Context, client *mq.Client, out *backupfile.Writer, cfg *Config) (Info, error) {
	seekingCutSince := time.Now()
	failures := 0 // since then; they lengthen the backoff
	restarts := 0
	rng := rand.New(rand.NewPCG(rand.Uint64(), 0)) // so that two backups do not keep spoiling each other's cuts
	for number := 0; ; number++ {
		a := &attempt{client: client, out: out, cfg: cfg, number: number}
		err := a.run(ctx)
		if err == nil {
			if warning := a.catalog.Info.Warning; warning != "" {
				cmp.Or(cfg.Logger, client.Config().Logger).Warn(warning)
			}
			return Info(a.catalog.Info), nil
		}

		if a.cutAccepted {
			seekingCutSince = time.Now()
			failures = 0
			restarts++
		}
		failures++

		switch _, isFatal := errors.AsType[fatalError](err); {
		case ctx.Err() != nil:
			return Info{}, context.Cause(ctx)
		case isFatal:
			return Info{}, err
		case restarts > restartsMax:
			return Info{}, fmt.Errorf("it was interrupted %d times: %w", restarts, err)
		case time.Since(seekingCutSince) >= cfg.Timeout:
			return Info{}, fmt.Errorf("no cut within %v: %w", cfg.Timeout, err)
		case a.cutAccepted:
			cmp.Or(cfg.Logger, client.Config().Logger).Warn("the backup restarts with a new cut", "err", err)
		}
		if retry.Sleep(ctx, retry.Jitter(cutBackoff.Delay(failures), rng.Int64N)) != nil {
			return Info{}, fmt.Errorf("%w, without a cut: %w", context.Cause(ctx), err)
		}
	}
}
