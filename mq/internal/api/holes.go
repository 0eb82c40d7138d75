package api

import "io"

// writeTo writes the call's answer. After an error the connection is of no more use.
func (cl *call) writeTo(w io.Writer) error {
	b, at := *cl.buf, 0
	for _, h := range cl.holes {
		if _, err := w.Write(b[at:h.At]); err != nil {
			return err
		}
		if _, err := h.From.WriteTo(w); err != nil {
			return err
		}
		at = h.At + h.Len
	}
	if at == len(b) {
		return nil
	}
	_, err := w.Write(b[at:])
	return err
}
