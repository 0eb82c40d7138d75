package jute

// CreateResponse is the reply of create.
type CreateResponse = PathRequest

// SyncResponse is the reply of sync.
type SyncResponse = PathRequest

// Create2Response is the reply of create2, createContainer and createTTL.
type Create2Response struct {
	Path string
	Stat Stat
}

// Append implements Record.
func (p *Create2Response) Append(dst []byte) []byte { return p.Stat.Append(AppendString(dst, p.Path)) }

// Decode implements Record.
func (p *Create2Response) Decode(r *Reader) {
	p.Path = r.String()
	p.Stat.Decode(r)
}

// DataResponse is the reply of getData and reconfig.
type DataResponse struct {
	Data []byte // nil: null data
	Stat Stat
}

// Append implements Record.
func (p *DataResponse) Append(dst []byte) []byte { return p.Stat.Append(AppendBuffer(dst, p.Data)) }

// Decode implements Record.
func (p *DataResponse) Decode(r *Reader) {
	p.Data = r.Buffer()
	p.Stat.Decode(r)
}

// ACLResponse is the reply of getACL.
type ACLResponse struct {
	ACL  []ACL
	Stat Stat
}

// Append implements Record.
func (p *ACLResponse) Append(dst []byte) []byte { return p.Stat.Append(AppendACLs(dst, p.ACL)) }

// Decode implements Record.
func (p *ACLResponse) Decode(r *Reader) {
	p.ACL = r.ACLs()
	p.Stat.Decode(r)
}

// StringsResponse is the reply of getChildren (names) and getEphemerals (paths).
type StringsResponse struct{ Strings []string }

// Append implements Record.
func (p *StringsResponse) Append(dst []byte) []byte { return AppendStrings(dst, p.Strings) }

// Decode implements Record.
func (p *StringsResponse) Decode(r *Reader) { p.Strings = r.Strings() }

// Children2Response is the reply of getChildren2.
type Children2Response struct {
	Children []string
	Stat     Stat
}

// Append implements Record.
func (p *Children2Response) Append(dst []byte) []byte {
	return p.Stat.Append(AppendStrings(dst, p.Children))
}

// Decode implements Record.
func (p *Children2Response) Decode(r *Reader) {
	p.Children = r.Strings()
	p.Stat.Decode(r)
}

// WhoAmIResponse is the reply of whoAmI: ID.Scheme and the user's name.
type WhoAmIResponse struct{ Clients []ID }

// Append implements Record.
func (p *WhoAmIResponse) Append(dst []byte) []byte {
	dst = AppendInt32(dst, int32(len(p.Clients)))
	for _, c := range p.Clients {
		dst = AppendString(AppendString(dst, c.Scheme), c.ID)
	}
	return dst
}

// Decode implements Record.
func (p *WhoAmIResponse) Decode(r *Reader) {
	p.Clients = nil
	for range r.Count(8) { // an element has at least two lengths of 4 bytes
		p.Clients = append(p.Clients, ID{r.String(), r.String()})
	}
}
