package loglimit

import (
	"context"
	"log/slog"
)

type loggerKey struct{}

// NewContext returns a context that carries a client's logger to the adapters around its handlers.
func NewContext(ctx context.Context, log *slog.Logger) context.Context {
	return context.WithValue(ctx, loggerKey{}, log)
}

// FromContext returns the logger of NewContext, or nil.
func FromContext(ctx context.Context) *slog.Logger {
	log, _ := ctx.Value(loggerKey{}).(*slog.Logger)
	return log
}
