package jute

// TooLarge is the body of a response with CodeBadArguments by which our servers refuse a read whose result exceeds one
// of their limits. Other clients ignore the body of an error.
type TooLarge struct {
	Limit string // the name of the server's setting
	Bytes int64  // its value
}

// Append implements Record.
func (t *TooLarge) Append(dst []byte) []byte { return AppendInt64(AppendString(dst, t.Limit), t.Bytes) }

// Decode implements Record.
func (t *TooLarge) Decode(r *Reader) { *t = TooLarge{Limit: r.String(), Bytes: r.Int64()} }
