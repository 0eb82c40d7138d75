package daemon

import (
	"bytes"
	"io"
	"log/slog"
	"os"
)

// newLog returns the log of a server, a line of text a record.
func newLog(stderr io.Writer) *slog.Logger {
	opts := slog.HandlerOptions{Level: slog.LevelInfo}
	if _, ok := stderr.(journal); ok {
		opts.ReplaceAttr = withoutTime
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

// journal is a standard error that systemd's journal reads. Each line begins with the
// priority that the journal is to file it under, in the form of sd-daemon(3).
type journal struct{ w io.Writer }

// ToJournal returns stderr as a journal if it is one.
func ToJournal(stderr *os.File) io.Writer {
	if isJournal(stderr) {
		return journal{stderr}
	}
	return stderr
}

// priorities are those of lines by how they begin: the log's without a time, and the
// error that ends a command.
var priorities = []struct{ begin, priority string }{
	{"level=DEBUG", "<7>"},
	{"level=INFO", "<6>"},
	{"level=WARN", "<4>"},
	{"level=ERROR", "<3>"},
	{"vivarium: ", "<3>"},
}

// Write takes one record: all its lines have one priority.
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
