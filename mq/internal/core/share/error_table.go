package share

import "strings"

const (
	// ErrorErasureLag, in milliseconds, bounds two waits: that of an outdated error until its slot is overwritten, and
	// that of the overwritten value until compaction removes it.
	ErrorErasureLag = 24 * 60 * 60 * 1000
	// LastErrorBytesMax bounds the error that is kept for each unfinished record, without its ellipsis.
	LastErrorBytesMax = 256
	// errorTableBytesMax bounds the texts of an encoded State.
	errorTableBytesMax = 1 << 20

	ellipsis = "…"
)

// Shortened cuts an error to n bytes and an ellipsis. It keeps the start (what has failed) and the end (why).
func Shortened(text string, n int) string {
	if len(text) <= n+len(ellipsis) {
		return text
	}
	return strings.ToValidUTF8(text[:n/2]+ellipsis+text[len(text)-n/2:], "")
}

// errorTable has the different errors of some runs, shortened to one length.
type errorTable struct {
	length  int
	texts   []string
	numbers map[string]int64 // positions in texts, counted from 1
}

// newErrorTable halves the length of the texts until they fit into errorTableBytesMax. If even the length 0 is not
// enough, the last runs lose their errors.
func newErrorTable(runs []Run) errorTable {
	for length := LastErrorBytesMax; ; length /= 2 {
		t := errorTable{length: length}
		allFit := t.fill(runs)
		if allFit || length == 0 {
			return t
		}
	}
}

// fill adds the errors of the runs, and reports whether all fit.
func (t *errorTable) fill(runs []Run) bool {
	size := 0
	for i := range runs {
		text := Shortened(runs[i].LastError, t.length)
		if text == "" || t.numbers[text] != 0 {
			continue
		}
		size += len(text)
		if size > errorTableBytesMax {
			return false
		}

		if t.numbers == nil {
			t.numbers = map[string]int64{}
		}
		t.texts = append(t.texts, text)
		t.numbers[text] = int64(len(t.texts))
	}
	return true
}

// appendErrors appends the table of texts, and then the number of each run's text. Runs without one (0) are left out.
func appendErrors(b []byte, runs []Run) []byte {
	t := newErrorTable(runs)
	b = appendNumbers(b, int64(len(t.texts)))
	for _, text := range t.texts {
		b = appendText(b, text)
	}
	return appendColumn(b, runs, func(r *Run) int64 { return t.numbers[Shortened(r.LastError, t.length)] })
}

// lastErrors reads what appendErrors has written. column yields only numbers from 1 to len(texts).
func (r *reader) lastErrors(runs []Run) {
	var texts []string
	for range r.optional(int64(len(runs))) { // the number of texts: at most one for each run, and 0 if the input has ended
		texts = append(texts, r.text(int64(LastErrorBytesMax+len(ellipsis))))
	}
	r.column(runs, int64(len(texts)), func(run *Run, number int64) { run.LastError = texts[number-1] })
}
