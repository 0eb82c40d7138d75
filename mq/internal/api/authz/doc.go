// Package authz decides what a client may do, by the cluster's ACLs.
//
// A request often names many resources, of which the client may use only some. Its handler must not act on the others,
// and its response must not reveal them. So each request passes three steps:
//
//  1. Access.Authorize applies the API's rule (rules.go), which removes the denied resources from the request.
//  2. The handler serves what is left.
//  3. Access.Amend adds an error for each denied resource to the response, and removes what the client may not see.
//
// A rule is a method of Access that takes the request and an empty response, denied. It writes the errors for the
// denied parts into denied, and reports whether the handler is to run. If not, denied is sent. Rules use these parts:
//
//   - Can reports whether the client has a right. Need returns kerr.None, or logs a denial and returns its error code.
//   - permits stores such a code for the whole request, and reports whether it is kerr.None.
//   - removeDenied takes the items that its first function refuses out of a list. Its second builds their errors.
//   - mergeDenied has those errors added to the handler's response. It returns false if all items were refused.
//   - amend registers any other change to that response.
//   - Narrow reduces a response's authorized operations (KIP-430) to those of the client.
//
// A request without a rule is refused. A handler that learns of a resource only later, as in a fetch session, asks the
// Access itself.
//
// Package acl matches a resource against the ACLs. That is not enough where one topic holds the data of another. For
// example, a client that may not read "orders" must not find its messages in a dead-letter topic. payloads.go has the
// rules for such topics, and private.go those for the topics in which a gateway keeps the messages of all its users.
package authz
