package loglimit

import (
	"context"
	"log/slog"
)

// OrDefault returns log. If log is nil, it returns a logger that passes only warnings and errors to slog.Default. So
// whatever a healthy program meets must be logged below the level Warn, or through [IfSet].
func OrDefault(log *slog.Logger) *slog.Logger {
	if log != nil {
		return log
	}
	return slog.New(warningsOnly{slog.Default().Handler()})
}

// IsDefault reports whether log derives from OrDefault(nil), which means that the program has set no logger.
func IsDefault(log *slog.Logger) bool {
	h := log.Handler()
	if limited, ok := h.(*handler); ok {
		h = limited.next
	}
	_, ok := h.(warningsOnly)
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

// warningsOnly disables the levels below Warn.
type warningsOnly struct{ slog.Handler }

func (h warningsOnly) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && h.Handler.Enabled(ctx, level)
}

func (h warningsOnly) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warningsOnly{h.Handler.WithAttrs(attrs)}
}

func (h warningsOnly) WithGroup(name string) slog.Handler {
	return warningsOnly{h.Handler.WithGroup(name)}
}
