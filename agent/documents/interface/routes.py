"""How an application adds routes to the store.

It declares `DocumentEndpoint`s. The store authorizes each request, and takes it to the owner of the partition that `partition_by`
chooses. There the handler uses `Requests` to read or write at the request's consistency level, and adds the `envelope` to its response.
A `Watcher` lets the client's own agent serve a route's long polls.
"""

from agent.documents.api.endpoints import AFTER, API, CONSISTENCY, ID, LIMIT, PREFIX, STARTED, WAIT, DocumentEndpoint
from agent.documents.api.extension import Extension
from agent.documents.api.requests import Layout, Requests, Response, envelope, path_name, wait_time, write_of
from agent.documents.api.responses import DocumentWritten, Page, Served
from agent.documents.api.routes import Forward, Reply
from agent.documents.api.watches import Watcher
from agent.documents.consistency.levels import Consistency, ReadResult, Requirement
from agent.documents.consistency.registers import LevelUnavailable
