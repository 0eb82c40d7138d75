package loglimit

import (
	"context"
	"log/slog"
	"slices"
)

// OrDefault returns log. If log is nil, it returns a logger that passes only warnings and errors to slog.Default, also
// if that changes. So whatever a healthy program meets must be logged below the level Warn, or through [IfSet].
func OrDefault(log *slog.Logger) *slog.Logger {
	if log != nil {
		return log
	}
	return slog.New(&warningsOnly{first: slog.Default().Handler()})
}

// IsDefault reports whether log derives from OrDefault(nil), which means that the program has set no logger.
func IsDefault(log *slog.Logger) bool {
	h := log.Handler()
	if limited, ok := h.(*handler); ok {
		h = limited.next
	}
	_, ok := h.(*warningsOnly)
	return ok
}

// IfSet returns log if the program has set it, and otherwise a logger that discards. It is for warnings that hold up no
// work and that a healthy program can meet, such as the risk of a setting that it has chosen.
func IfSet(log *slog.Logger) *slog.Logger {
	if IsDefault(log) {
		return slog.New(slog.DiscardHandler)
	}
	return log
}

// warningsOnly passes warnings and errors to the logger that is slog's default at that moment, since a program may set
// its default after it has started a server.
type warningsOnly struct {
	// first is the default at the time of OrDefault. It ends the recursion if the program has made this very logger a
	// part of its default.
	first slog.Handler
	// derivations are the calls of WithAttrs and WithGroup, which are repeated for each line.
	derivations []func(slog.Handler) slog.Handler
}

// passedOnKey marks the context of a line that a warningsOnly has passed on.
type passedOnKey struct{}

func (h *warningsOnly) target(ctx context.Context) (context.Context, slog.Handler) {
	if ctx.Value(passedOnKey{}) != nil {
		return ctx, h.first
	}
	return context.WithValue(ctx, passedOnKey{}, true), slog.Default().Handler()
}

func (h *warningsOnly) Enabled(ctx context.Context, level slog.Level) bool {
	if level < slog.LevelWarn {
		return false
	}
	ctx, target := h.target(ctx)
	return target.Enabled(ctx, level)
}

func (h *warningsOnly) Handle(ctx context.Context, r slog.Record) error {
	ctx, target := h.target(ctx)
	for _, derive := range h.derivations {
		target = derive(target)
	}
	return target.Handle(ctx, r)
}

func (h *warningsOnly) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.with(func(next slog.Handler) slog.Handler { return next.WithAttrs(slices.Clone(attrs)) }) // next owns its slice
}

func (h *warningsOnly) WithGroup(name string) slog.Handler {
	return h.with(func(next slog.Handler) slog.Handler { return next.WithGroup(name) })
}

func (h *warningsOnly) with(derive func(slog.Handler) slog.Handler) slog.Handler {
	return &warningsOnly{h.first, append(slices.Clip(h.derivations), derive)}
}
