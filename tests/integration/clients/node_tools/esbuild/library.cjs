exports.Client = require("@coterie/client").Client;
