package loglimit

import (
	"context"
	"log/slog"
)

type loggerKey struct{}

// NewContext returns a context that carries a logger. An mq client passes such a context to the program's message
// handlers. Code that wraps a handler and has no client, such as the decoder of mq/typed, can then use the client's
// logger.
func NewContext(ctx context.Context, log *slog.Logger) context.Context {
	return context.WithValue(ctx, loggerKey{}, log)
}

// FromContext returns the logger of NewContext, or nil.
func FromContext(ctx context.Context) *slog.Logger {
	log, _ := ctx.Value(loggerKey{}).(*slog.Logger)
	return log
}
