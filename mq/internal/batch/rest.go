package batch

// Rest returns the bytes of the records that Next has not read yet.
func (r *Reader) Rest() []byte { return r.d.b }
