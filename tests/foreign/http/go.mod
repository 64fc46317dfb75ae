module coterie.test/foreign/http

go 1.22
