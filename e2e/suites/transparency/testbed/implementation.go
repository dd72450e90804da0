package testbed

// Implementation names a library that acts as a client and as a server.
type Implementation string

const (
	GRPCGo    Implementation = "grpc-go"
	GRPCIO    Implementation = "grpcio"
	GoHTTP1   Implementation = "go-http1"
	GoHTTP2   Implementation = "go-http2"
	NodeHTTP1 Implementation = "node-http1"
	NodeHTTP2 Implementation = "node-http2"
)

var implementations = []Implementation{GRPCGo, GRPCIO, GoHTTP1, GoHTTP2, NodeHTTP1, NodeHTTP2}

func (i Implementation) IsGRPC() bool { return i == GRPCGo || i == GRPCIO }

func (i Implementation) IsHTTP1() bool { return i == GoHTTP1 || i == NodeHTTP1 }

func (i Implementation) IsNode() bool { return i == NodeHTTP1 || i == NodeHTTP2 }

// OtherVersion returns the HTTP implementation of the same language that speaks the other HTTP version.
func (i Implementation) OtherVersion() Implementation {
	return map[Implementation]Implementation{
		GoHTTP1: GoHTTP2, GoHTTP2: GoHTTP1, NodeHTTP1: NodeHTTP2, NodeHTTP2: NodeHTTP1,
	}[i]
}
