package jute

// OpsMax bounds the operations that a Multi may carry when decoded; ZooKeeper bounds them by the frame only.
const OpsMax = 1 << 16

// Op is one operation of a request, a multi or a replicated transaction. Type says which fields count:
//
//	create, create2, createContainer   Path Data ACL Flags
//	createTTL                          Path Data ACL Flags TTL
//	delete, check                      Path Version
//	setData                            Path Data Version
//	setACL                             Path ACL Version (not in a multi)
//	deleteContainer                    Path TTL (in transactions only; TTL: the lifetime of an unused container, 0: unlimited)
//	getData, getChildren               Path Watch (in multiRead only)
type Op struct {
	Type    OpCode
	Path    string
	Data    []byte // nil: null data
	ACL     []ACL
	Flags   int32
	Version int32
	TTL     int64 // ms
	Watch   bool
}

// Append implements Record. It appends the request body of the operation, as it stands in a request of its own.
func (o *Op) Append(dst []byte) []byte {
	dst = AppendString(dst, o.Path)
	switch o.Type {
	case OpCreate, OpCreate2, OpCreateContainer, OpCreateTTL:
		dst = AppendInt32(AppendACLs(AppendBuffer(dst, o.Data), o.ACL), o.Flags)
		if o.Type == OpCreateTTL {
			dst = AppendInt64(dst, o.TTL)
		}
	case OpDelete, OpCheck:
		dst = AppendInt32(dst, o.Version)
	case OpSetData:
		dst = AppendInt32(AppendBuffer(dst, o.Data), o.Version)
	case OpSetACL:
		dst = AppendInt32(AppendACLs(dst, o.ACL), o.Version)
	case OpGetData, OpGetChildren:
		dst = AppendBool(dst, o.Watch)
	}
	return dst
}

// Decode implements Record. The caller sets o.Type first.
func (o *Op) Decode(r *Reader) { o.DecodeBody(r, o.Type) }

// DecodeBody takes the request body of an operation of type typ and reports whether that type can be an Op at all. It
// reuses the capacity of o.ACL.
func (o *Op) DecodeBody(r *Reader, typ OpCode) bool {
	*o = Op{Type: typ, ACL: o.ACL[:0]}
	switch typ {
	case OpCreate, OpCreate2, OpCreateContainer, OpCreateTTL:
		o.Path = r.String()
		o.Data = r.Buffer()
		o.ACL = r.appendACLs(o.ACL)
		o.Flags = r.Int32()
		if typ == OpCreateTTL {
			o.TTL = r.Int64()
		}
	case OpDelete, OpCheck:
		o.Path = r.String()
		o.Version = r.Int32()
	case OpSetData:
		o.Path = r.String()
		o.Data = r.Buffer()
		o.Version = r.Int32()
	case OpSetACL:
		o.Path = r.String()
		o.ACL = r.appendACLs(o.ACL)
		o.Version = r.Int32()
	case OpDeleteContainer:
		o.Path = r.String()
	case OpGetData, OpGetChildren:
		o.Path = r.String()
		o.Watch = r.Bool()
	default:
		return false
	}
	return true
}

// MultiRequest is the body of multi and, with reads only, of multiRead. Read decides which operations Decode accepts.
type MultiRequest struct {
	Read bool
	Ops  []Op
}

// Append implements Record.
func (m *MultiRequest) Append(dst []byte) []byte {
	for i := range m.Ops {
		dst = appendOpHeader(dst, m.Ops[i].Type, unusedField)
		dst = m.Ops[i].Append(dst)
	}
	return AppendMultiEnd(dst)
}

// Decode implements Record. It reuses the capacity of m.Ops. Operations that may not stand in a multi fail it.
func (m *MultiRequest) Decode(r *Reader) {
	m.Ops = m.Ops[:0]
	for {
		typ, done, _ := multiHeader(r)
		if done || r.err != nil {
			return
		}
		if !inMulti(typ, m.Read) {
			r.Fail("operation " + typ.String() + " in a multi")
			return
		}
		if len(m.Ops) == OpsMax {
			r.Fail("too many operations in a multi")
			return
		}
		m.Ops = append(m.Ops, Op{})
		op := &m.Ops[len(m.Ops)-1]
		op.DecodeBody(r, typ)
		if !op.hasValidFlags() {
			r.Fail("flags of a create in a multi")
			return
		}
		op.fitTypeToFlags()
	}
}

// hasValidFlags reports whether a create in a multi may have its flags. Those of a createTTL are checked later.
func (o *Op) hasValidFlags() bool {
	switch o.Type {
	case OpCreate, OpCreate2, OpCreateContainer:
		return FlagPersistent <= o.Flags && o.Flags <= FlagContainer // all but the two with a TTL
	}
	return true
}

// fitTypeToFlags corrects the type of a create in a multi, as org.apache.zookeeper.Op does.
func (o *Op) fitTypeToFlags() {
	hasTTLFlag := o.Flags == FlagTTL || o.Flags == FlagPersistentSequentialTTL
	if o.Type == OpCreateTTL && !hasTTLFlag {
		o.Type = OpCreate
	}
	if o.Type == OpCreate && o.Flags == FlagContainer {
		o.Type = OpCreateContainer
	}
}

func inMulti(typ OpCode, read bool) bool {
	switch typ {
	case OpGetData, OpGetChildren:
		return read
	case OpCreate, OpCreate2, OpCreateContainer, OpCreateTTL, OpDelete, OpSetData, OpCheck:
		return !read
	}
	return false
}

// unusedField fills the error code in the header of a request, and the type and the code in the end marker.
const unusedField = -1

// appendOpHeader appends the header that precedes each operation or result.
func appendOpHeader(dst []byte, typ OpCode, err Code) []byte {
	const done = false // true only in the end marker
	return AppendInt32(AppendBool(AppendInt32(dst, int32(typ)), done), int32(err))
}

func multiHeader(r *Reader) (typ OpCode, done bool, err Code) {
	return OpCode(r.Int32()), r.Bool(), Code(r.Int32())
}

// OpResult is the outcome of one operation of a multi. Type says which fields count:
//
//	create                                Path
//	create2, createContainer, createTTL   Path Stat (the wire says create2 for all three)
//	setData                               Stat
//	delete, check                         none
//	getData                               Data Stat
//	getChildren                           Children
//	error                                 Err
type OpResult struct {
	Type     OpCode
	Err      Code
	Path     string
	Stat     Stat
	Data     []byte
	Children []string
}

// MultiResponse is the reply of multi and multiRead.
type MultiResponse struct{ Results []OpResult }

// Append implements Record.
func (m *MultiResponse) Append(dst []byte) []byte {
	for i := range m.Results {
		dst = m.Results[i].Append(dst)
	}
	return AppendMultiEnd(dst)
}

// AppendMultiEnd appends the end marker of a multi.
func AppendMultiEnd(dst []byte) []byte {
	const typ, done, err = unusedField, true, unusedField
	return AppendInt32(AppendBool(AppendInt32(dst, typ), done), err)
}

// Append appends the result with its header.
func (o *OpResult) Append(dst []byte) []byte {
	switch o.Type {
	case OpCreate:
		return AppendString(appendOpHeader(dst, OpCreate, CodeOK), o.Path)
	case OpCreate2, OpCreateContainer, OpCreateTTL:
		return o.Stat.Append(AppendString(appendOpHeader(dst, OpCreate2, CodeOK), o.Path))
	case OpSetData:
		return o.Stat.Append(appendOpHeader(dst, OpSetData, CodeOK))
	case OpGetData:
		return o.Stat.Append(AppendBuffer(appendOpHeader(dst, OpGetData, CodeOK), o.Data))
	case OpGetChildren:
		return AppendStrings(appendOpHeader(dst, OpGetChildren, CodeOK), o.Children)
	case OpError:
		return AppendInt32(appendOpHeader(dst, OpError, o.Err), int32(o.Err))
	default:
		return appendOpHeader(dst, o.Type, CodeOK)
	}
}

// Decode implements Record. A client learns from the first OpError that is neither 0 nor CodeRuntimeInconsistency why a
// multi failed. Decode reuses the array of Results.
func (m *MultiResponse) Decode(r *Reader) {
	m.Results = m.Results[:0]
	var res OpResult
	for res.DecodeNext(r) {
		m.Results = append(m.Results, res)
	}
}

// DecodeNext reads the next result of a multi. It returns false at the end marker, and if r has failed.
func (o *OpResult) DecodeNext(r *Reader) bool {
	typ, done, _ := multiHeader(r)
	if done || r.err != nil {
		return false
	}
	*o = OpResult{Type: typ}
	switch typ {
	case OpCreate:
		o.Path = r.String()
	case OpCreate2, OpCreateContainer, OpCreateTTL:
		o.Path = r.String()
		o.Stat.Decode(r)
	case OpSetData:
		o.Stat.Decode(r)
	case OpGetData:
		o.Data = r.Buffer()
		o.Stat.Decode(r)
	case OpGetChildren:
		o.Children = r.Strings()
	case OpError:
		o.Err = Code(r.Int32())
	case OpDelete, OpCheck: // these results have no body
	default:
		r.Fail("result of " + typ.String() + " in a multi")
	}
	return r.err == nil
}
