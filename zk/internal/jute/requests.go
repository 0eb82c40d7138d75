package jute

// PathRequest is the body of sync, getACL, deleteContainer, getAllChildrenNumber and, with a prefix for a path,
// getEphemerals; also the reply of sync.
type PathRequest struct{ Path string }

// Append implements Record.
func (q *PathRequest) Append(dst []byte) []byte { return AppendString(dst, q.Path) }

// Decode implements Record.
func (q *PathRequest) Decode(r *Reader) { q.Path = r.String() }

// PathWatchRequest is the body of exists, getData, getChildren and getChildren2.
type PathWatchRequest struct {
	Path  string
	Watch bool
}

// Append implements Record.
func (q *PathWatchRequest) Append(dst []byte) []byte {
	return AppendBool(AppendString(dst, q.Path), q.Watch)
}

// Decode implements Record.
func (q *PathWatchRequest) Decode(r *Reader) { *q = PathWatchRequest{r.String(), r.Bool()} }

// PathTypeRequest is the body of checkWatches and removeWatches, where Type is WatcherChildren and so on, and of
// addWatch, where it is the mode.
type PathTypeRequest struct {
	Path string
	Type int32
}

// Append implements Record.
func (q *PathTypeRequest) Append(dst []byte) []byte {
	return AppendInt32(AppendString(dst, q.Path), q.Type)
}

// Decode implements Record.
func (q *PathTypeRequest) Decode(r *Reader) { *q = PathTypeRequest{r.String(), r.Int32()} }

// SetWatchesRequest is the body of setWatches, and of setWatches2 if Two is set. The caller must set Two before Decode
// as well.
type SetWatchesRequest struct {
	Two                 bool
	RelativeZxid        int64
	Data, Exist, Child  []string
	Persistent          []string // setWatches2 only
	PersistentRecursive []string // setWatches2 only
}

// Append implements Record.
func (q *SetWatchesRequest) Append(dst []byte) []byte {
	dst = AppendInt64(dst, q.RelativeZxid)
	dst = AppendStrings(AppendStrings(AppendStrings(dst, q.Data), q.Exist), q.Child)
	if q.Two {
		dst = AppendStrings(AppendStrings(dst, q.Persistent), q.PersistentRecursive)
	}
	return dst
}

// Decode implements Record.
func (q *SetWatchesRequest) Decode(r *Reader) {
	*q = SetWatchesRequest{Two: q.Two, RelativeZxid: r.Int64(), Data: r.Strings(), Exist: r.Strings(), Child: r.Strings()}
	if q.Two {
		q.Persistent = r.Strings()
		q.PersistentRecursive = r.Strings()
	}
}

// AuthRequest is the body of auth.
type AuthRequest struct {
	Type   int32 // 0
	Scheme string
	Auth   []byte
}

// Append implements Record.
func (q *AuthRequest) Append(dst []byte) []byte {
	return AppendBuffer(AppendString(AppendInt32(dst, q.Type), q.Scheme), q.Auth)
}

// Decode implements Record.
func (q *AuthRequest) Decode(r *Reader) { *q = AuthRequest{r.Int32(), r.String(), r.Buffer()} }

// SASLToken is the body of sasl and of its reply.
type SASLToken struct{ Token []byte }

// Append implements Record.
func (q *SASLToken) Append(dst []byte) []byte { return AppendBuffer(dst, q.Token) }

// Decode implements Record.
func (q *SASLToken) Decode(r *Reader) { q.Token = r.Buffer() }

// ReconfigRequest is the body of reconfig; a nil string is null, which is not the same as an empty one.
type ReconfigRequest struct {
	Joining, Leaving, Members *string
	ConfigVersion             int64 // -1: any
}

// Append implements Record.
func (q *ReconfigRequest) Append(dst []byte) []byte {
	for _, s := range []*string{q.Joining, q.Leaving, q.Members} {
		if s == nil {
			dst = AppendInt32(dst, -1)
		} else {
			dst = AppendString(dst, *s)
		}
	}
	return AppendInt64(dst, q.ConfigVersion)
}

// Decode implements Record.
func (q *ReconfigRequest) Decode(r *Reader) {
	*q = ReconfigRequest{r.NullString(), r.NullString(), r.NullString(), r.Int64()}
}
