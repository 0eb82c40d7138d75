package daemon

import (
	"bytes"
	"errors"
	"flag"
	"io"
	"log/slog"
	"os"
)

// logFlags are -log-level and -log-format. The zero value is the level info, as text.
type logFlags struct {
	level slog.Level
	json  bool
}

func addLogFlags(set *flag.FlagSet, level slog.Level) *logFlags {
	f := new(logFlags)
	set.TextVar(&f.level, "log-level", level, "log from this `level` on: debug, info, warn or error")
	set.Func("log-format", "the `format` of the log: text (the default) or json", func(name string) error {
		f.json = name == "json"
		if !f.json && name != "text" {
			return errors.New("neither text nor json")
		}
		return nil
	})
	return f
}

// newLog returns a server's logger, which writes one line for each record.
func (f logFlags) newLog(stderr io.Writer) *slog.Logger {
	opts := slog.HandlerOptions{Level: f.level}
	if _, ok := stderr.(journal); ok {
		opts.ReplaceAttr = withoutTime
	}
	if f.json {
		return slog.New(slog.NewJSONHandler(stderr, &opts))
	}
	return slog.New(slog.NewTextHandler(stderr, &opts))
}

// withoutTime drops the time of a record: the journal has its own.
func withoutTime(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.TimeKey && a.Value.Kind() == slog.KindTime {
		return slog.Attr{}
	}
	return a
}

// journal wraps a standard error that systemd's journal reads. It prefixes each line with its priority (sd-daemon(3)).
type journal struct{ w io.Writer }

// ToJournal returns stderr, wrapped to mark the priority of each line if systemd's journal reads it.
func ToJournal(stderr *os.File) io.Writer {
	if isJournal(stderr) {
		return journal{stderr}
	}
	return stderr
}

// priorities maps the start of a line (a log record without its time, or a command's final error) to its priority.
var priorities = []struct{ begin, priority string }{
	{"level=DEBUG", "<7>"},
	{"level=INFO", "<6>"},
	{"level=WARN", "<4>"},
	{"level=ERROR", "<3>"},
	{`{"level":"DEBUG"`, "<7>"},
	{`{"level":"INFO"`, "<6>"},
	{`{"level":"WARN"`, "<4>"},
	{`{"level":"ERROR"`, "<3>"},
	{"vivarium: ", "<3>"},
}

// Write writes one record, and gives all its lines the same priority.
func (j journal) Write(record []byte) (int, error) {
	for _, p := range priorities {
		if !bytes.HasPrefix(record, []byte(p.begin)) {
			continue
		}
		var out []byte
		for line := range bytes.Lines(record) {
			out = append(append(out, p.priority...), line...)
		}
		if _, err := j.w.Write(out); err != nil {
			return 0, err
		}
		return len(record), nil
	}
	return j.w.Write(record)
}
