module sidecar.io/s3-reads

go 1.26.0
